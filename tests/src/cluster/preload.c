/* Preloaded into a member (LD_PRELOAD) to change what its host appears to be. Each variable turns
 * on one change; see disk.rs and ../condition.rs.
 *
 * SLOW_FSYNC_CONTROL  A symbolic link whose target is the delay of fsync in milliseconds. A waiting
 *                     call polls it, so that a test can end a hang.
 * HOST_DIRECTORY      Gets a file `loaded`. Its file `memory.max` replaces the cgroup's.
 * HOST_CPUS           The number of CPUs.
 * HOST_SPARSE_FILES   fallocate succeeds, but gives the file no space, as on ZFS.
 * HOST_OPEN_FILES, HOST_ADDRESS_BYTES  Hard limits.
 * HOST_LOOKUP_MS      How long a lookup of a name under DOMAIN takes.
 * HOST_STALE_MS       Such a name resolves to 127.0.0.2 instead of 127.0.0.1 for this long after the
 *                     file of that name in HOST_DIRECTORY was written.
 * HOST_UNKNOWN_MS     No such name resolves for this long after the process has started. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <netdb.h>
#include <sched.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define DOMAIN ".cluster.test"
#define REAL(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))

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

static long long started_ms;

static long long number(const char *variable) {
    const char *text = getenv(variable);
    return text ? atoll(text) : 0;
}

static int ends_with(const char *text, const char *end) {
    return text && strlen(text) >= strlen(end) && !strcmp(text + strlen(text) - strlen(end), end);
}

static int host_file(char path[PATH_MAX], const char *name) {
    const char *directory = getenv("HOST_DIRECTORY");
    return directory && snprintf(path, PATH_MAX, "%s/%s", directory, name) < PATH_MAX;
}

static void limit(int resource, const char *variable) {
    struct rlimit value = {number(variable), number(variable)};
    if (value.rlim_max && setrlimit(resource, &value)) {
        perror(variable);
        _exit(1);
    }
}

/* This needs a filter in the kernel, because the server calls fallocate without libc. */
static void ignore_fallocate(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fallocate, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        perror("HOST_SPARSE_FILES");
        _exit(1);
    }
}

__attribute__((constructor)) static void start(void) {
    char path[PATH_MAX];
    started_ms = now_ms();
    limit(RLIMIT_NOFILE, "HOST_OPEN_FILES");
    limit(RLIMIT_AS, "HOST_ADDRESS_BYTES");
    if (number("HOST_SPARSE_FILES")) ignore_fallocate();
    if (host_file(path, "loaded")) close(creat(path, 0600));
}

int sched_getaffinity(pid_t process, size_t size, cpu_set_t *set) {
    memset(set, 0, size);
    if (!number("HOST_CPUS")) return syscall(SYS_sched_getaffinity, process, size, set) < 0 ? -1 : 0;
    for (int cpu = 0; cpu < number("HOST_CPUS"); cpu++) CPU_SET_S(cpu, size, set);
    return 0;
}

int open64(const char *path, int flags, ...) {
    char own[PATH_MAX];
    mode_t mode = 0;
    if ((flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list rest;
        va_start(rest, flags);
        mode = va_arg(rest, mode_t);
        va_end(rest);
    }
    if (ends_with(path, "/memory.max") || ends_with(path, "/memory.limit_in_bytes")) {
        if (host_file(own, "memory.max") && !access(own, F_OK)) path = own;
    } else if (ends_with(path, "/cpu.max") || ends_with(path, "/cpu.cfs_quota_us")) {
        /* The quota of the real host would hide the CPUs. */
        if (number("HOST_CPUS")) path = "/dev/null";
    }
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

static int is_stale(const char *name) {
    char path[PATH_MAX];
    struct stat file;
    if (!host_file(path, name) || stat(path, &file)) return 0;
    return (time(NULL) - file.st_mtime) * 1000 < number("HOST_STALE_MS");
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    if (ends_with(name, DOMAIN)) {
        long long end = now_ms() + number("HOST_LOOKUP_MS");
        while (now_ms() < end) usleep(1000 * POLL_MS);
        if (now_ms() - started_ms < number("HOST_UNKNOWN_MS")) return EAI_NONAME;
        name = is_stale(name) ? "127.0.0.2" : "127.0.0.1";
    }
    return REAL(getaddrinfo)(name, service, hints, found);
}
