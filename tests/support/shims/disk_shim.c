/* Injects disk faults. Tests preload this library (LD_PRELOAD) into a node's process.
 *
 * AIORAFT_TEST_DISKS names a directory, DISKS. Each directory in it, say DISKS/node-2, is one disk. While the file
 * DISKS/node-2.faults exists, each of its lines is a fault of that disk:
 *
 *     <call> <errno> <after> <name>
 *
 * call   sync (fsync, fdatasync), write, allocate, open (also mkdir), read, slow (a sync that takes `after` ms),
 *        hang (a sync that lasts until the fault is gone), mainsync (a sync on the main thread),
 *        space (the volume has `after` bytes free), hangunlink (an unlink that lasts until the fault is gone),
 *        or hangfree (the same for close and ftruncate of a deleted file)
 * errno  the number of the error with which the call fails
 * after  for write: how many bytes are written before the failure; the last write is short, as on a full disk
 * name   the suffix that the path must have, or * for any path
 *
 * When a call matches a fault, the library appends the line "hit" to DISKS/node-2.hits. A test can wait for that.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct fault {
    int error;
    long after;
};

static atomic_long written;

/* Finds the fault for a call on a path. If the file of faults cannot be read, there is no fault. */
static int find(const char *call, const char *path, struct fault *fault) {
    const char *disks = getenv("AIORAFT_TEST_DISKS");
    size_t length = disks ? strlen(disks) : 0;
    if (!length || strncmp(path, disks, length) != 0 || path[length] != '/')
        return 0;
    const char *disk = path + length + 1;
    int disk_length = (int)strcspn(disk, "/");
    if (disk_length > 7 && strncmp(disk + disk_length - 7, ".faults", 7) == 0)
        return 0;
    char name[PATH_MAX], text[1024];
    snprintf(name, sizeof name, "%s/%.*s.faults", disks, disk_length, disk);
    long file = syscall(SYS_openat, AT_FDCWD, name, O_RDONLY | O_CLOEXEC);
    if (file < 0)
        return 0;
    long size = syscall(SYS_read, file, text, sizeof text - 1);
    syscall(SYS_close, file);
    if (size <= 0)
        return 0;
    text[size] = 0;
    char *rest = NULL;
    for (char *line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
        char which[16], suffix[256];
        if (sscanf(line, "%15s %d %ld %255s", which, &fault->error, &fault->after, suffix) != 4)
            continue;
        size_t have = strlen(path), want = strlen(suffix);
        int named = strcmp(suffix, "*") == 0 || (have >= want && strcmp(path + have - want, suffix) == 0);
        if (strcmp(which, call) != 0 || !named)
            continue;
        snprintf(name, sizeof name, "%s/%.*s.hits", disks, disk_length, disk);
        long hits = syscall(SYS_openat, AT_FDCWD, name, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
        if (hits >= 0) {
            syscall(SYS_write, hits, "hit\n", 4);
            syscall(SYS_close, hits);
        }
        return 1;
    }
    return 0;
}

static int find_open(const char *call, int file, struct fault *fault) {
    char link[64], path[PATH_MAX];
    int before = errno;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    int found = 0;
    if (length > 0) {
        path[length] = 0;
        found = find(call, path, fault);
    }
    errno = before;
    return found;
}

static int fail(int error) {
    errno = error;
    return -1;
}

static int sync_file(int file, const char *name) {
    struct fault fault;
    if (find_open("slow", file, &fault)) {
        struct timespec pause = {fault.after / 1000, fault.after % 1000 * 1000000};
        nanosleep(&pause, NULL);
    }
    while (find_open("hang", file, &fault))
        usleep(20000);
    if (find_open("sync", file, &fault) || (syscall(SYS_gettid) == getpid() && find_open("mainsync", file, &fault)))
        return fail(fault.error);
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    return real(file);
}

int fsync(int file) { return sync_file(file, "fsync"); }
int fdatasync(int file) { return sync_file(file, "fdatasync"); }

/* Returns how many of `size` bytes may be written. If none, sets errno and returns -1. */
static ssize_t room(int file, size_t size) {
    struct fault fault;
    if (!find_open("write", file, &fault))
        return (ssize_t)size;
    long before = atomic_fetch_add(&written, (long)size);
    if (before + (long)size <= fault.after)
        return (ssize_t)size;
    if (before < fault.after)
        return fault.after - before;
    return fail(fault.error);
}

ssize_t write(int file, const void *bytes, size_t size) {
    ssize_t (*real)(int, const void *, size_t) = (ssize_t(*)(int, const void *, size_t))dlsym(RTLD_NEXT, "write");
    ssize_t fits = size ? room(file, size) : 0;
    return fits < 0 ? fits : real(file, bytes, (size_t)fits);
}

ssize_t pwrite64(int file, const void *bytes, size_t size, off64_t at) {
    ssize_t (*real)(int, const void *, size_t, off64_t) =
        (ssize_t(*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
    ssize_t fits = size ? room(file, size) : 0;
    return fits < 0 ? fits : real(file, bytes, (size_t)fits, at);
}

ssize_t pwrite(int file, const void *bytes, size_t size, off_t at) { return pwrite64(file, bytes, size, at); }

ssize_t pread64(int file, void *bytes, size_t size, off64_t at) {
    struct fault fault;
    if (find_open("read", file, &fault))
        return fail(fault.error);
    ssize_t (*real)(int, void *, size_t, off64_t) =
        (ssize_t(*)(int, void *, size_t, off64_t))dlsym(RTLD_NEXT, "pread64");
    return real(file, bytes, size, at);
}

ssize_t pread(int file, void *bytes, size_t size, off_t at) { return pread64(file, bytes, size, at); }

/* posix_fallocate returns the error instead of setting errno. */
int posix_fallocate64(int file, off64_t at, off64_t size) {
    struct fault fault;
    if (find_open("allocate", file, &fault))
        return fault.error;
    int (*real)(int, off64_t, off64_t) = (int (*)(int, off64_t, off64_t))dlsym(RTLD_NEXT, "posix_fallocate64");
    return real(file, at, size);
}

int posix_fallocate(int file, off_t at, off_t size) { return posix_fallocate64(file, at, size); }

int open64(const char *path, int flags, ...) {
    struct fault fault;
    int before = errno;
    if (find("open", path, &fault))
        return fail(fault.error);
    errno = before;
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    int (*real)(const char *, int, ...) = (int (*)(const char *, int, ...))dlsym(RTLD_NEXT, "open64");
    return real(path, flags, mode);
}

int open(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    return open64(path, flags, mode);
}

int statvfs(const char *path, struct statvfs *volume) {
    int (*real)(const char *, struct statvfs *) = (int (*)(const char *, struct statvfs *))dlsym(RTLD_NEXT, "statvfs");
    struct fault fault;
    int is_short = find("space", path, &fault);
    int status = real(path, volume);
    if (status == 0 && is_short)
        volume->f_bfree = volume->f_bavail = (fsblkcnt_t)fault.after / volume->f_frsize;
    return status;
}

int unlink(const char *path) {
    struct fault fault;
    while (find("hangunlink", path, &fault))
        usleep(20000);
    return (int)syscall(SYS_unlinkat, AT_FDCWD, path, 0);
}

static void free_blocks(int file) {
    struct fault fault;
    struct stat status;
    int before = errno;
    if (fstat(file, &status) == 0 && S_ISREG(status.st_mode) && status.st_nlink == 0)
        while (find_open("hangfree", file, &fault))
            usleep(20000);
    errno = before;
}

int close(int file) {
    free_blocks(file);
    return (int)syscall(SYS_close, file);
}

int ftruncate64(int file, off64_t size) {
    free_blocks(file);
    return (int)syscall(SYS_ftruncate, file, size);
}

int mkdir(const char *path, mode_t mode) {
    struct fault fault;
    int before = errno;
    if (access(path, F_OK) != 0 && find("open", path, &fault)) /* keep EEXIST for existing paths */
        return fail(fault.error);
    errno = before;
    int (*real)(const char *, mode_t) = (int (*)(const char *, mode_t))dlsym(RTLD_NEXT, "mkdir");
    return real(path, mode);
}
