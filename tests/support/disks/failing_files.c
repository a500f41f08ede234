/* Fails reads of RocksDB's tables while the file READ_FAULT_FILE exists, and writes of its logs and tables while
   WRITE_FAULT_FILE exists. Load it with LD_PRELOAD. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int must_fail(const char *variable, int descriptor, const char *part_of_path) {
    char link[40], path[4096] = "";
    if (access(getenv(variable), F_OK)) return 0;
    sprintf(link, "/proc/self/fd/%d", descriptor);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part_of_path);
}

ssize_t pread(int descriptor, void *buffer, size_t size, off_t offset) {
    if (!must_fail("READ_FAULT_FILE", descriptor, ".sst")) return syscall(SYS_pread64, descriptor, buffer, size, offset);
    errno = EIO;
    return -1;
}

ssize_t pread64(int descriptor, void *buffer, size_t size, off_t offset) {
    return pread(descriptor, buffer, size, offset);
}

ssize_t write(int descriptor, const void *buffer, size_t size) {
    if (!must_fail("WRITE_FAULT_FILE", descriptor, "/rocksdb/0")) return syscall(SYS_write, descriptor, buffer, size);
    errno = EDQUOT;
    return -1;
}
