// Faster comparisons and copies for the static binary.
//
// musl compares one byte at a time, and on x86-64 copies with string instructions, which are slow to start. build.rs links
// with `--wrap`, so every call of `memcmp` arrives at `__wrap_memcmp`, and `__real_memcmp` is musl's function.
//
// A range is covered from both ends, with accesses that may overlap in the middle. So no byte outside the range is touched.
// The copies have no loop, which a compiler could turn into another call of `memcpy`.

#include <stddef.h>
#include <stdint.h>

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "order() swaps bytes");

// These types may be at any address, and may alias any object.
typedef uint32_t __attribute__((aligned(1), may_alias)) bytes4;
typedef uint64_t __attribute__((aligned(1), may_alias)) bytes8;
typedef uint8_t __attribute__((vector_size(16), aligned(1), may_alias)) bytes16;

#define AT(type, address) (*(type *)(address))

// What half of the vector registers of x86-64 hold.
#define SHORT_COPY_BYTES_MAX 128
// On x86-64, musl aligns a copy by moving the bytes at its ends one at a time. That pays only above this length.
#define UNALIGNED_COPY_BYTES_MAX 2048

int __real_memcmp(const void *left, const void *right, size_t length);
void *__real_memcpy(void *to, const void *from, size_t length);
void *__real_memmove(void *to, const void *from, size_t length);

// Compares two words by their bytes in memory, of which the first is the most significant.
static inline int order(uint64_t left, uint64_t right) {
    if (left == right) {
        return 0;
    }
    return __builtin_bswap64(left) < __builtin_bswap64(right) ? -1 : 1;
}

// The first four and the last four bytes of a range, as one word.
static inline uint64_t both_ends(const char *bytes, size_t length) {
    return AT(const bytes4, bytes) | (uint64_t)AT(const bytes4, bytes + length - 4) << 32;
}

int __wrap_memcmp(const char *left, const char *right, size_t length) {
    if (length < 4) {
        return __real_memcmp(left, right, length);
    }
    if (length < 8) {
        return order(both_ends(left, length), both_ends(right, length));
    }

    size_t last = length - 8;
    for (size_t at = 0; at < last; at += 8) {
        if (AT(const bytes8, left + at) != AT(const bytes8, right + at)) {
            return order(AT(const bytes8, left + at), AT(const bytes8, right + at));
        }
    }
    return order(AT(const bytes8, left + last), AT(const bytes8, right + last));
}

int __wrap_bcmp(const char *left, const char *right, size_t length) __attribute__((alias("__wrap_memcmp")));

// Reads all bytes before it writes any, so the ranges may overlap.
static inline __attribute__((always_inline)) void copy_short(char *to, const char *from, size_t length) {
    if (length > 64) {
        const bytes16 *head = (const bytes16 *)from;
        const bytes16 *tail = (const bytes16 *)(from + length - 64);
        bytes16 head0 = head[0], head1 = head[1], head2 = head[2], head3 = head[3];
        bytes16 tail0 = tail[0], tail1 = tail[1], tail2 = tail[2], tail3 = tail[3];
        AT(bytes16, to) = head0;
        AT(bytes16, to + 16) = head1;
        AT(bytes16, to + 32) = head2;
        AT(bytes16, to + 48) = head3;
        AT(bytes16, to + length - 64) = tail0;
        AT(bytes16, to + length - 48) = tail1;
        AT(bytes16, to + length - 32) = tail2;
        AT(bytes16, to + length - 16) = tail3;
    } else if (length > 32) {
        const bytes16 *head = (const bytes16 *)from;
        const bytes16 *tail = (const bytes16 *)(from + length - 32);
        bytes16 head0 = head[0], head1 = head[1];
        bytes16 tail0 = tail[0], tail1 = tail[1];
        AT(bytes16, to) = head0;
        AT(bytes16, to + 16) = head1;
        AT(bytes16, to + length - 32) = tail0;
        AT(bytes16, to + length - 16) = tail1;
    } else if (length >= 16) {
        bytes16 head = AT(const bytes16, from);
        bytes16 tail = AT(const bytes16, from + length - 16);
        AT(bytes16, to) = head;
        AT(bytes16, to + length - 16) = tail;
    } else if (length >= 8) {
        uint64_t head = AT(const bytes8, from);
        uint64_t tail = AT(const bytes8, from + length - 8);
        AT(bytes8, to) = head;
        AT(bytes8, to + length - 8) = tail;
    } else if (length >= 4) {
        uint32_t head = AT(const bytes4, from);
        uint32_t tail = AT(const bytes4, from + length - 4);
        AT(bytes4, to) = head;
        AT(bytes4, to + length - 4) = tail;
    } else if (length > 0) {
        char head = from[0];
        char middle = from[length / 2];
        char tail = from[length - 1];
        to[0] = head;
        to[length / 2] = middle;
        to[length - 1] = tail;
    }
}

void *__wrap_memcpy(char *to, const char *from, size_t length) {
    if (length <= SHORT_COPY_BYTES_MAX) {
        copy_short(to, from, length);
        return to;
    }

#ifdef __x86_64__
    if (length <= UNALIGNED_COPY_BYTES_MAX) {
        AT(bytes8, to + length - 8) = AT(const bytes8, from + length - 8);
        char *next = to;
        size_t words = length / 8;
        __asm__ volatile("rep movsq" : "+D"(next), "+S"(from), "+c"(words) : : "memory");
        return to;
    }
#endif

    return __real_memcpy(to, from, length);
}

void *__wrap_memmove(char *to, const char *from, size_t length) {
    if (length <= SHORT_COPY_BYTES_MAX) {
        copy_short(to, from, length);
        return to;
    }

    return __real_memmove(to, from, length);
}
