/* Makes the clocks run fast or slow in a process that loads this library and calls `drift`.
 *
 * Python and Rust's std get the time from libc, which calls the vDSO (code that the kernel maps into each process).
 * rustix calls the vDSO directly, so a preloaded clock_gettime would not affect it. This library therefore patches the
 * vDSO's function to jump here. A bad oscillator makes all clocks drift; NTP slews all but CLOCK_MONOTONIC_RAW.
 *
 * The kernel keeps the true time. Relative timeouts still work. A wait until an absolute time, such as Python's wait
 * for the GIL, is wrong by the whole drift since the call of `drift`.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000LL

#if defined(__x86_64__)
#define CLOCK_GETTIME "__vdso_clock_gettime"
static const unsigned char jump[] = {0x49, 0xbb, 0, 0, 0, 0, 0, 0, 0, 0, 0x41, 0xff, 0xe3}; /* mov r11, ...; jmp r11 */
static const size_t target_at = 2;
#elif defined(__aarch64__)
#define CLOCK_GETTIME "__kernel_clock_gettime"
static const unsigned char jump[] = {0x50, 0, 0, 0x58, 0, 2, 0x1f, 0xd6, 0, 0, 0, 0, 0, 0, 0, 0}; /* ldr x16, ...; br x16 */
static const size_t target_at = 8;
#else
#error "how this machine jumps is not known here"
#endif

static double gain;
static int is_slewed;
static int64_t began_ns[CLOCK_BOOTTIME + 1];

int64_t true_ns(clockid_t clock) {
    struct timespec now;
    syscall(SYS_clock_gettime, clock, &now);
    return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static int read_clock(clockid_t clock, struct timespec *now) {
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_BOOTTIME && (clock != CLOCK_MONOTONIC_RAW || is_slewed))
        return syscall(SYS_clock_gettime, clock, now) == 0 ? 0 : -errno;
    int64_t now_ns = true_ns(clock);
    now_ns += (int64_t)((double)(now_ns - began_ns[clock]) * gain);
    now->tv_sec = now_ns / SECOND_NS;
    now->tv_nsec = now_ns % SECOND_NS;
    return 0;
}

/* mprotect accepts only the whole vDSO, whose size is unknown. So try growing sizes. */
static int protect_vdso(int protection) {
    void *vdso = (void *)getauxval(AT_SYSINFO_EHDR);
    size_t page = (size_t)sysconf(_SC_PAGESIZE), size = page;
    while (mprotect(vdso, size, protection) != 0) {
        if (errno != EINVAL)
            return errno;
        size += page;
    }
    return 0;
}

/* Makes this process's monotonic and boot clocks gain `seconds_per_second`. If `slewed`, CLOCK_MONOTONIC_RAW is exempt.
 * Returns 0 or an errno. Call it before any other thread starts. */
int drift(double seconds_per_second, int slewed) {
    void *vdso = dlopen("linux-vdso.so.1", RTLD_LAZY | RTLD_NOLOAD);
    unsigned char *original = vdso == NULL ? NULL : dlsym(vdso, CLOCK_GETTIME);
    if (original == NULL)
        return ENOSYS;
    int failed = protect_vdso(PROT_READ | PROT_WRITE | PROT_EXEC);
    if (failed)
        return failed;
    gain = seconds_per_second;
    is_slewed = slewed;
    began_ns[CLOCK_MONOTONIC] = true_ns(CLOCK_MONOTONIC);
    began_ns[CLOCK_BOOTTIME] = true_ns(CLOCK_BOOTTIME);
    began_ns[CLOCK_MONOTONIC_RAW] = true_ns(CLOCK_MONOTONIC_RAW);
    int (*target)(clockid_t, struct timespec *) = read_clock;
    memcpy(original, jump, sizeof jump);
    memcpy(original + target_at, &target, sizeof target);
    __builtin___clear_cache((char *)original, (char *)original + sizeof jump);
    return protect_vdso(PROT_READ | PROT_EXEC);
}
