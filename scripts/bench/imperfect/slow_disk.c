// A library for LD_PRELOAD that delays a process's syncs. disks.py controls it through two files:
//
// - The file that SLOW_DISK_DELAY names contains the milliseconds that each sync takes.
// - While the file that SLOW_DISK_STALL names exists, no sync finishes.

#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#define STALL_POLL_US 10000

static void wait_for_disk(void) {
    FILE *delay = fopen(getenv("SLOW_DISK_DELAY"), "re");
    if (delay != NULL) {
        unsigned delay_ms;
        if (fscanf(delay, "%u", &delay_ms) == 1) {
            usleep(delay_ms * 1000);
        }
        fclose(delay);
    }

    while (access(getenv("SLOW_DISK_STALL"), F_OK) == 0) {
        usleep(STALL_POLL_US);
    }
}

int fsync(int fd) {
    wait_for_disk();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    wait_for_disk();
    return syscall(SYS_fdatasync, fd);
}
