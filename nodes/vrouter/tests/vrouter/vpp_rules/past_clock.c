// A library for LD_PRELOAD. It sets the wall clock back by 29.5 days while the file $PAST_CLOCK_FILE exists.
// The controller crashes at startup under libfaketime 0.9.10.
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    const char *file = clock == CLOCK_REALTIME ? getenv("PAST_CLOCK_FILE") : NULL;
    if (result == 0 && file && access(file, F_OK) == 0) time->tv_sec -= (29 * 24 + 12) * 3600;
    return result;
}
