// For LD_PRELOAD: a read fails with EIO if it meets the mark that a test has written into the file.
#define _GNU_SOURCE
#include <errno.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

// The server first asks whether the bytes are cached. They never are.
ssize_t preadv2(int file, const struct iovec *parts, int count, off_t offset, int flags) {
    errno = EAGAIN;
    return -1;
}

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset) {
    ssize_t found = syscall(SYS_pread64, file, buffer, length, offset);
    if (found > 0 && memmem(buffer, found, "BAD!SECT", 8)) {
        errno = EIO;
        return -1;
    }
    return found;
}
