// Tests memory.c, linked as in the static binary but with any C library. tests/process/musl.rs builds and runs this.
//
// The buffers are pages between inaccessible ones, so an access outside a range at either end of a page kills the test.

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/mman.h>
#include <unistd.h>

// These limits are in memory.c. All lengths until a little beyond the first are tested, and for copies those near the second.
enum { SHORT_COPY_BYTES_MAX = 128, UNALIGNED_COPY_BYTES_MAX = 2048, ALIGNMENTS = 16 };
// Bytes this close to a copy must not change.
enum { MARGIN = 32 };

typedef unsigned char byte;
typedef void *copy_function(void *, const void *, size_t);

static size_t page_bytes;

static void require(int condition, const char *what, const byte *first, const byte *second, size_t length) {
    if (!condition) {
        fprintf(stderr, "%s, for %zu bytes at %p and %p\n", what, length, (const void *)first, (const void *)second);
        exit(1);
    }
}

static byte *guarded_page(void) {
    byte *pages = mmap(NULL, 3 * page_bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (pages == MAP_FAILED || mprotect(pages + page_bytes, page_bytes, PROT_READ | PROT_WRITE) != 0) {
        perror("cannot map a page");
        exit(1);
    }
    return pages + page_bytes;
}

// What an untouched buffer has at an address. The period is a prime, so bytes from a wrong place differ.
static byte pattern(const byte *address) {
    return (size_t)address % 251;
}

static void fill(byte *start, byte *end) {
    for (byte *at = start; at < end; at++) {
        *at = pattern(at);
    }
}

// The first ALIGNMENTS places of a range are at the start of the page, and as many more at its end.
static byte *place(byte *page, size_t number, size_t length) {
    return number < ALIGNMENTS ? page + number : page + page_bytes - length - (number - ALIGNMENTS);
}

// Expects the pattern in both ranges and around `to`, which is in `page`, and restores it.
static void check_copy(copy_function *copy, byte *page, byte *to, const byte *from, size_t length) {
    require(copy(to, from, length) == to, "a copy returned another address", to, from, length);

    byte *start = to - page < MARGIN ? page : to - MARGIN;
    byte *end = page + page_bytes - (to + length) < MARGIN ? page + page_bytes : to + length + MARGIN;
    for (byte *at = start; at < end; at++) {
        int is_copied = to <= at && at < to + length;
        require(*at == pattern(is_copied ? from + (at - to) : at), "a copy left a wrong byte", to, from, length);
    }
    fill(start, end);
}

static void test_copies(byte *target, byte *source, size_t length) {
    for (size_t to = 0; to < 2 * ALIGNMENTS; to++) {
        for (size_t from = 0; from < 2 * ALIGNMENTS; from++) {
            check_copy(memcpy, target, place(target, to, length), place(source, from, length), length);
            check_copy(memmove, target, place(target, to, length), place(source, from, length), length);
        }
    }
}

static void test_overlaps(byte *page, size_t length) {
    for (size_t number = 0; number < 2 * ALIGNMENTS; number++) {
        byte *outer = place(page, number, length);
        for (size_t distance = 0; distance <= length; distance++) {
            byte *inner = number < ALIGNMENTS ? outer + distance : outer - distance;
            check_copy(memmove, page, inner, outer, length);
            check_copy(memmove, page, outer, inner, length);
        }
    }
}

static void check_less(const byte *less, const byte *greater, size_t length) {
    require(memcmp(less, greater, length) < 0, "memcmp is not negative", less, greater, length);
    require(memcmp(greater, less, length) > 0, "memcmp is not positive", greater, less, length);
    require(bcmp(less, greater, length) != 0, "bcmp missed a difference", less, greater, length);
}

// The bytes around the two ranges differ.
static void check_comparisons(byte *left, byte *right, size_t length) {
    for (size_t at = 0; at < length; at++) {
        left[at] = pattern(right + at);
    }
    require(memcmp(left, right, length) == 0 && bcmp(left, right, length) == 0, "equal bytes differ", left, right, length);

    // Bytes are unsigned, and one difference is enough.
    for (size_t at = 0; at < length; at++) {
        left[at] = 0x7F;
        right[at] = 0x80;
        check_less(left, right, length);
        left[at] = right[at] = pattern(right + at);
    }

    // The first difference decides, although all later ones have the other sign.
    for (size_t at = length; at-- > 0;) {
        left[at] = 0;
        right[at] = 1;
        check_less(left, right, length);
        left[at] = 0xFF;
    }
    fill(left, left + length);
    fill(right, right + length);
}

static void test_comparisons(byte *first, byte *second, size_t length) {
    for (size_t number = 0; number < 2 * ALIGNMENTS; number++) {
        for (size_t other = 0; other < 2 * ALIGNMENTS; other += ALIGNMENTS) {
            check_comparisons(place(first, number, length), place(second, other, length), length);
            check_comparisons(place(first, other, length), place(second, number, length), length);
        }
    }
}

int main(void) {
    page_bytes = sysconf(_SC_PAGESIZE);
    byte *first = guarded_page();
    byte *second = guarded_page();
    fill(first, first + page_bytes);
    fill(second, second + page_bytes);

    for (size_t length = 0; length <= SHORT_COPY_BYTES_MAX + ALIGNMENTS; length++) {
        test_copies(first, second, length);
        test_overlaps(first, length);
        test_comparisons(first, second, length);
    }
    for (size_t length = UNALIGNED_COPY_BYTES_MAX - 8; length <= UNALIGNED_COPY_BYTES_MAX + 8; length++) {
        test_copies(first, second, length);
    }
    return 0;
}
