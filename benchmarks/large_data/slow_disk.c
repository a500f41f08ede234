/* Delays and counts a process's reads of table files. Load it with LD_PRELOAD.
   The file that SLOW_DISK names holds the delay and the counters, and is shared with the benchmark. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

static struct { _Atomic int64_t delay_us, reads, bytes, loop_reads; } *disk;

__attribute__((constructor)) static void attach(void) {
    disk = mmap(0, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("SLOW_DISK"), O_RDWR), 0);
}

ssize_t pread(int file, void *to, size_t size, off_t at) {
    char link[40], path[4096];
    sprintf(link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path);
    if (length > 4 && !memcmp(path + length - 4, ".sst", 4)) {
        disk->reads++;
        disk->bytes += size;
        disk->loop_reads += gettid() == getpid();
        if (disk->delay_us) usleep(disk->delay_us);
    }
    return syscall(SYS_pread64, file, to, size, at);
}

ssize_t pread64(int file, void *to, size_t size, off64_t at) { return pread(file, to, size, at); }
