// A long link: passes Ethernet frames between two TAP devices, each after a fixed time. Not every kernel has netem.
// Usage: delay DEVICE DEVICE MILLISECONDS
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#define FRAME_BYTES_MAX 1600
// While this many frames are in flight, further ones wait in the kernel, which drops them if its queue is full too.
#define FRAMES_MAX 8192

static struct frame {
    long long due_ms;
    int to;
    ssize_t length;
    char bytes[FRAME_BYTES_MAX];
} frames[FRAMES_MAX];

static long long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

static int attach(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TAP | IFF_NO_PI};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);

    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0) {
        perror(name);
        exit(1);
    }
    return device;
}

int main(int count, char **words) {
    if (count != 4) return 2;
    struct pollfd ends[2] = {{attach(words[1]), POLLIN, 0}, {attach(words[2]), POLLIN, 0}};
    int delay_ms = atoi(words[3]);
    size_t first = 0;
    size_t end = 0;

    for (;;) {
        long long now = now_ms();
        for (; first < end && frames[first % FRAMES_MAX].due_ms <= now; first++) {
            struct frame *frame = &frames[first % FRAMES_MAX];
            if (write(frame->to, frame->bytes, frame->length) < 0) perror("a frame is lost");
        }

        int timeout_ms = first < end ? frames[first % FRAMES_MAX].due_ms - now : -1;
        poll(ends, end - first < FRAMES_MAX ? 2 : 0, timeout_ms);

        for (int from = 0; from < 2; from++) {
            while (end - first < FRAMES_MAX) {
                struct frame *frame = &frames[end % FRAMES_MAX];
                frame->length = read(ends[from].fd, frame->bytes, FRAME_BYTES_MAX);
                if (frame->length <= 0) break;

                frame->to = ends[1 - from].fd;
                frame->due_ms = now_ms() + delay_ms;
                end++;
            }
        }
    }
}
