/* A preloaded library that shifts the wall clock of a process by the seconds in CLOCK_SHIFT_S. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

static time_t shift_s;

__attribute__((constructor)) static void read_shift(void) {
    const char *text = getenv("CLOCK_SHIFT_S");
    shift_s = text ? atoll(text) : 0;
}

static int shift(int result, clockid_t clock, struct timespec *time) {
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += shift_s;
    return result;
}

#ifdef __APPLE__

static int shifted_clock_gettime(clockid_t clock, struct timespec *time) {
    return shift(clock_gettime(clock, time), clock, time);
}

__attribute__((used, section("__DATA,__interpose"))) static const void *interposed[] = {
    (const void *)shifted_clock_gettime, (const void *)clock_gettime};

#else

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*_Atomic original)(clockid_t, struct timespec *);
    if (!original) original = dlsym(RTLD_NEXT, "clock_gettime");
    return shift(original(clock, time), clock, time);
}

#endif
