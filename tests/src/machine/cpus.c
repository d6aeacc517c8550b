/* Preloaded into a node, so that it finds CPUS processors. */
#include <string.h>

int sched_getaffinity(int pid, size_t size, unsigned char *mask) {
    (void)pid;
    memset(mask, 0, size);
    for (size_t cpu = 0; cpu < CPUS && cpu / 8 < size; cpu++)
        mask[cpu / 8] |= 1 << cpu % 8;
    return 0;
}
