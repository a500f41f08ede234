/* Makes a process's syncs hang while the file HANG_FILE exists. Load it with LD_PRELOAD.
   A sync on the main thread, which runs the event loop, adds the synced file's path to LOOP_SYNC_FILE. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static void note_loop_sync(int descriptor) {
    char link[40], path[4096];
    sprintf(link, "/proc/self/fd/%d", descriptor);
    int length = readlink(link, path, sizeof path);
    int notes = open(getenv("LOOP_SYNC_FILE"), O_CREAT | O_WRONLY | O_APPEND, 0600);
    dprintf(notes, "%.*s\n", length, path);
    close(notes);
}

int fsync(int descriptor) {
    if (gettid() == getpid()) note_loop_sync(descriptor);
    while (!access(getenv("HANG_FILE"), F_OK)) usleep(10000);
    return 0;
}

int fdatasync(int descriptor) { return fsync(descriptor); }
