/* Gives a process its own source address on loopback. With this library preloaded (LD_PRELOAD), outgoing IPv4
 * connections come from the address in AIORAFT_TEST_HOST, such as 127.1.0.7. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/socket.h>

int connect(int file, const struct sockaddr *address, socklen_t length) {
    static int (*original)(int, const struct sockaddr *, socklen_t);
    if (original == NULL)
        original = (int (*)(int, const struct sockaddr *, socklen_t))dlsym(RTLD_NEXT, "connect");
    const char *host = getenv("AIORAFT_TEST_HOST");
    struct sockaddr_in from = {.sin_family = AF_INET};
    if (host != NULL && address->sa_family == AF_INET && inet_pton(AF_INET, host, &from.sin_addr) == 1) {
        /* Let `connect` choose the source port, so that connections to different destinations can share one. */
        int late = 1;
        if (setsockopt(file, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &late, sizeof late) != 0 ||
            bind(file, (struct sockaddr *)&from, sizeof from) != 0)
            return -1;
    }
    return original(file, address, length);
}
