// For LD_PRELOAD: a read fails with EIO if it meets the mark that a test has written into the file.
#define _GNU_SOURCE
#include <errno.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset) {
    ssize_t found = syscall(SYS_pread64, file, buffer, length, offset);
    if (found > 0 && memmem(buffer, found, "BAD!SECT", 8)) {
        errno = EIO;
        return -1;
    }
    return found;
}
