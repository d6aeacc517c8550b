// A name service module that knows module.test. Like a real one, it crashes a program that cannot
// load it safely, which here is every program but getent.
#define _GNU_SOURCE
#include <errno.h>
#include <netdb.h>
#include <nss.h>
#include <stdlib.h>
#include <string.h>

__attribute__((constructor)) static void check_program(void) {
    if (strcmp(program_invocation_short_name, "getent") != 0) abort();
}

enum nss_status _nss_table_gethostbyname2_r(const char *name, int family, struct hostent *entry,
                                            char *buffer, size_t length, int *error, int *reason) {
    static char address[] = {127, 0, 0, 2}, *addresses[] = {address, NULL}, *aliases[] = {NULL};
    if (family != AF_INET || strcmp(name, "module.test") != 0) {
        *error = ENOENT;
        *reason = HOST_NOT_FOUND;
        return NSS_STATUS_NOTFOUND;
    }
    *entry = (struct hostent){"module.test", aliases, AF_INET, sizeof address, addresses};
    return NSS_STATUS_SUCCESS;
}

enum nss_status _nss_table_gethostbyname3_r(const char *name, int family, struct hostent *entry,
                                            char *buffer, size_t length, int *error, int *reason,
                                            int32_t *lifetime, char **canonical) {
    if (canonical) *canonical = "module.test";
    return _nss_table_gethostbyname2_r(name, family, entry, buffer, length, error, reason);
}
