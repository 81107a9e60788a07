/* Replaces DNS in a process that preloads this library (LD_PRELOAD). Each lookup reads the names again.
 *
 * AIORAFT_TEST_NAMES is the path of a file with lines "name address". Other names do not resolve. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

typedef int lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

int getaddrinfo(const char *node, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    static lookup *original;
    if (original == NULL)
        original = (lookup *)dlsym(RTLD_NEXT, "getaddrinfo");
    struct addrinfo numeric = {0};
    if (hints != NULL)
        numeric = *hints;
    numeric.ai_flags |= AI_NUMERICHOST;
    int failed = original(node, service, &numeric, found);
    if (failed != EAI_NONAME || node == NULL)
        return failed;
    const char *path = getenv("AIORAFT_TEST_NAMES");
    FILE *names = path == NULL ? NULL : fopen(path, "re");
    if (names == NULL)
        return EAI_AGAIN;
    char name[256], address[64];
    while (fscanf(names, "%255s %63s", name, address) == 2) {
        if (strcmp(name, node) == 0) {
            failed = original(address, service, &numeric, found);
            break;
        }
    }
    fclose(names);
    return failed;
}
