// For LD_PRELOAD: a call waits as many milliseconds as the file $SLOW_CALLS.KIND has bytes, or until that is removed.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static void delay(const char *kind) {
    char path[4096];
    snprintf(path, sizeof path, "%s.%s", getenv("SLOW_CALLS"), kind);
    struct stat file;
    for (long waited = 0; stat(path, &file) == 0 && waited < file.st_size; waited += 50) {
        usleep(1000 * (file.st_size < 50 ? file.st_size : 50));
    }
}

int fsync(int file) {
    delay("fsync");
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay("fsync");
    return syscall(SYS_fdatasync, file);
}

// The server first asks whether the bytes are cached. They never are.
ssize_t preadv2(int file, const struct iovec *parts, int count, off_t offset, int flags) {
    errno = EAGAIN;
    return -1;
}

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset) {
    // No disk is behind /proc.
    struct statfs system;
    if (fstatfs(file, &system) == 0 && system.f_blocks > 0) {
        delay("read");

        char thread[16] = "";
        prctl(PR_GET_NAME, thread);
        if (strcmp(thread, "z4-machine") == 0) {
            delay("poolread");
        }
    }
    return syscall(SYS_pread64, file, buffer, length, offset);
}

// A pipe that nobody reads does the same once it is full.
ssize_t write(int file, const void *buffer, size_t length) {
    if (file == STDERR_FILENO) {
        delay("stderr");
    }
    return syscall(SYS_write, file, buffer, length);
}

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    delay("dns");
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    return real(name, port, hints, found);
}
