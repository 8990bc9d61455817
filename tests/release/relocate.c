// Preloaded into the servers that write or open a fixture, so that it depends on no date or port.
//
//   CLOCK_SHIFT_S     seconds to add to the wall clock
//   LINK_SOURCE_PORT  the port that receives connections to port 1. A link stores its source's
//                     address, and a new address would discard its stored credentials.

#include <netinet/in.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long variable(const char *name) {
    const char *value = getenv(name);
    return value ? atol(value) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += variable("CLOCK_SHIFT_S");
    return result;
}

int connect(int descriptor, const struct sockaddr *address, socklen_t length) {
    if (address->sa_family != AF_INET) return syscall(SYS_connect, descriptor, address, length);
    struct sockaddr_in target = *(const struct sockaddr_in *)address;
    if (ntohs(target.sin_port) == 1) target.sin_port = htons(variable("LINK_SOURCE_PORT"));
    return syscall(SYS_connect, descriptor, &target, sizeof target);
}
