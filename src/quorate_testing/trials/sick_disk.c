/* Makes a disk sick. Load it with LD_PRELOAD. The folder DISK_FAULTS may hold the symbolic links `reads`, `writes` and
   `syncs`. Each applies its fault to the files whose paths begin with its target. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static const useconds_t SLOW_SYNC_US = 500000;

static int has_fault(const char *fault, int descriptor, const char *part_of_path) {
    char link[4096], prefix[4096], path[4096];
    snprintf(link, sizeof link, "%s/%s", getenv("DISK_FAULTS"), fault);
    ssize_t prefix_length = readlink(link, prefix, sizeof prefix);
    if (prefix_length <= 0) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < prefix_length) return 0;
    path[length] = 0;
    return !memcmp(path, prefix, prefix_length) && strstr(path, part_of_path);
}

ssize_t pread(int descriptor, void *buffer, size_t size, off_t offset) {
    if (!has_fault("reads", descriptor, ".sst")) return syscall(SYS_pread64, descriptor, buffer, size, offset);
    errno = EIO;
    return -1;
}

ssize_t pread64(int descriptor, void *buffer, size_t size, off_t offset) {
    return pread(descriptor, buffer, size, offset);
}

ssize_t write(int descriptor, const void *buffer, size_t size) {
    if (!has_fault("writes", descriptor, "/rocksdb/0")) return syscall(SYS_write, descriptor, buffer, size);
    errno = EDQUOT;
    return -1;
}

/* All hosts share one real disk, so a real sync would pass one host's load on to the others. */
int fsync(int descriptor) {
    if (has_fault("syncs", descriptor, "/")) usleep(SLOW_SYNC_US);
    return 0;
}

int fdatasync(int descriptor) { return fsync(descriptor); }
