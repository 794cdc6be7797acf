/* Preloaded into a member (LD_PRELOAD) to delay its fsync and fdatasync calls; see disk.rs.
 *
 * SLOW_FSYNC_CONTROL names a symbolic link whose target is the delay in milliseconds.
 * A waiting call polls it, so that a test can end a hang. Without the link there is no delay. */

#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { POLL_MS = 10 };

static long long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

static long long delay_ms(void) {
    const char *control = getenv("SLOW_FSYNC_CONTROL");
    char text[32] = {0};
    return control && readlink(control, text, sizeof text - 1) > 0 ? atoll(text) : 0;
}

static void delay(void) {
    long long started = now_ms(), left;
    while ((left = delay_ms() - (now_ms() - started)) > 0) {
        usleep(1000 * (left < POLL_MS ? left : POLL_MS));
    }
}

int fsync(int file) {
    delay();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay();
    return syscall(SYS_fdatasync, file);
}
