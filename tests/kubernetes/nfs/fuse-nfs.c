// fuse-nfs HOST:/PATH DIR: mounts an NFS export with libnfs, for nodes whose kernel has no NFS client.
//
// It waits for a missing server, as a hard mount does, and every write is durable when it returns. libnfs speaks only
// NFS 4.0 and cannot reclaim state, so each operation opens its file anew. Locks are local to the node.
#define FUSE_USE_VERSION 31
#include <arpa/inet.h>
#include <errno.h>
#include <fuse.h>
#include <limits.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#include <nfsc/libnfs.h>
// These two need the one above.
#include <nfsc/libnfs-raw.h>
#include <nfsc/libnfs-raw-nfs4.h>

enum { TIMEOUT_MS = 2000, RETRY_US = 200000, OPERATIONS_MAX = 64 };
// libnfs 4 cannot encode a larger NFS 4 write.
enum { WRITE_BYTES_MAX = 3072 };

static char *host, *export;
static struct nfs_context *_Atomic nfs;
static char cause[256];
// Whether the current operation is being repeated, and so may already have taken effect.
static int repeated;

// The context leaks, because destroying it runs the callbacks of failed calls, whose stack frames are gone.
static void disconnect(void) {
    close(nfs_get_fd(nfs));
    nfs = NULL;
}

static int connect_to_server(void) {
    static int connections;
    char name[320], node[256] = "";
    gethostname(node, sizeof node - 1);
    snprintf(name, sizeof name, "%s %s", node, export);
    nfs = nfs_init_context();
    nfs_set_version(nfs, 4);
    nfs_set_timeout(nfs, TIMEOUT_MS);
    nfs_set_autoreconnect(nfs, 0);
    nfs_set_dircache(nfs, 0);
    nfs4_set_client_name(nfs, name);
    uint32_t verifier[2] = {time(NULL), ++connections};
    nfs4_set_verifier(nfs, (char *)verifier);
    if (nfs_mount(nfs, host, export) == 0) return 1;
    snprintf(cause, sizeof cause, "%s", nfs_get_error(nfs));
    disconnect();
    return 0;
}

// Whether to repeat an operation. An error about the file, including a stale handle, goes to the application.
static int must_repeat(int result) {
    static const char *const FINAL[] = {"EXIST", "NOTEMPTY", "NOTDIR", "ISDIR", "NOSPC", "ERR_IO", "STALE("};
    if (result >= 0 || result == -ENOENT) return 0;
    if (nfs) {
        const char *error = nfs_get_error(nfs) ? nfs_get_error(nfs) : "";
        for (size_t i = 0; i < sizeof FINAL / sizeof *FINAL; i++)
            if (strstr(error, FINAL[i]) && result != -EFAULT && result != -EINTR) return 0;
        if (!strstr(error, "GRACE") && !strstr(error, "DELAY")) disconnect();
    }
    usleep(RETRY_US);
    return repeated = 1;
}

#define CALL(call) ({ \
    int result; \
    repeated = 0; \
    do result = nfs || connect_to_server() ? (call) : -EIO; while (must_repeat(result)); \
    result; \
})

// Hides the error that a repeated operation gets if its first attempt has succeeded.
static int once(int result, int error) { return repeated && result == -error ? 0 : result; }

static int transfer(const char *path, int flags, char *data, size_t size, off_t offset) {
    struct nfsfh *file;
    int result = nfs_open2(nfs, path, flags, 0600, &file);
    if (result < 0) return result;
    if (flags == O_RDONLY) result = nfs_pread(nfs, file, offset, size, data);
    else while (result < (int)size) {
        int bytes = nfs_pwrite(nfs, file, offset + result, MIN(size - result, WRITE_BYTES_MAX), data + result);
        if (bytes < 0) return bytes;
        result += bytes;
    }
    if (result < 0) return result;
    int committed = flags == O_RDONLY || size == 0 ? 0 : nfs_fsync(nfs, file);
    if (committed < 0) return committed;
    int closed = nfs_close(nfs, file);
    return closed < 0 ? closed : result;
}

static int do_getattr(const char *path, struct stat *to, struct fuse_file_info *) {
    struct nfs_stat_64 it;
    int status = CALL(nfs_lstat64(nfs, path, &it));
    if (status < 0) return status;
    *to = (struct stat){.st_ino = it.nfs_ino, .st_mode = it.nfs_mode, .st_nlink = it.nfs_nlink, .st_uid = it.nfs_uid,
                        .st_gid = it.nfs_gid, .st_size = it.nfs_size, .st_blocks = it.nfs_blocks,
                        .st_atim = {it.nfs_atime}, .st_mtim = {it.nfs_mtime}, .st_ctim = {it.nfs_ctime}};
    return 0;
}

static void attributes_are_set(struct rpc_context *, int status, void *reply, void *result) {
    nfsstat4 said = status == RPC_STATUS_SUCCESS ? ((COMPOUND4res *)reply)->status : NFS4ERR_DELAY;
    *(int *)result = said == NFS4_OK ? 0 : said == NFS4ERR_NOENT ? -ENOENT : -EINTR;
}

// Sets one attribute to an encoded value. libnfs's own functions open the file for that, and so fail on directories.
static int set_attribute(const char *path, int attribute, void *value, unsigned bytes) {
    char names[2 * PATH_MAX];
    nfs_argop4 operations[OPERATIONS_MAX] = {{.argop = OP_PUTROOTFH}};
    unsigned count = 1;
    snprintf(names, sizeof names, "%s%s", export, path);
    for (char *name = strtok(names, "/"); name; name = strtok(NULL, "/")) {
        if (count + 1 == OPERATIONS_MAX) abort();
        operations[count++] = (nfs_argop4){OP_LOOKUP, {.oplookup = {{strlen(name), name}}}};
    }
    uint32_t mask[2] = {0, 1u << (attribute - 32)};
    operations[count++] = (nfs_argop4){OP_SETATTR, {.opsetattr = {.obj_attributes = {{2, mask}, {bytes, value}}}}};
    static int result;
    result = 1;
    COMPOUND4args call = {.argarray = {count, operations}};
    if (rpc_nfs4_compound_async(nfs_get_rpc_context(nfs), attributes_are_set, &call, &result) != 0) return -EINTR;
    while (result == 1) {
        struct pollfd socket = {nfs_get_fd(nfs), nfs_which_events(nfs), 0};
        if (poll(&socket, 1, TIMEOUT_MS) <= 0 || nfs_service(nfs, socket.revents) < 0) return -EINTR;
    }
    return result;
}

static int set_owner(const char *path, int attribute, unsigned id) {
    struct { uint32_t length; char digits[12]; } value = {};
    if (id == (unsigned)-1) return 0;
    unsigned length = sprintf(value.digits, "%u", id);
    value.length = htonl(length);
    return CALL(set_attribute(path, attribute, &value, 4 + (length + 3) / 4 * 4));
}

static int do_chown(const char *path, uid_t uid, gid_t gid, struct fuse_file_info *) {
    return set_owner(path, FATTR4_OWNER, uid) ?: set_owner(path, FATTR4_OWNER_GROUP, gid);
}

static int do_chmod(const char *path, mode_t mode, struct fuse_file_info *) {
    uint32_t value = htonl(mode & 07777);
    return CALL(set_attribute(path, FATTR4_MODE, &value, sizeof value));
}

// The connection is root's, so a new file is given to its creator afterwards.
static int give(int status, const char *path) { return status ?: set_owner(path, FATTR4_OWNER, fuse_get_context()->uid); }

static int do_create(const char *path, mode_t mode, struct fuse_file_info *) {
    return give(CALL(transfer(path, O_WRONLY | O_CREAT, NULL, 0, 0)), path) ?: do_chmod(path, mode, NULL);
}

static int do_mkdir(const char *path, mode_t mode) { return give(once(CALL(nfs_mkdir2(nfs, path, mode)), EEXIST), path); }

static int do_read(const char *path, char *data, size_t size, off_t offset, struct fuse_file_info *) {
    return CALL(transfer(path, O_RDONLY, data, size, offset));
}

static int do_write(const char *path, const char *data, size_t size, off_t offset, struct fuse_file_info *) {
    return CALL(transfer(path, O_WRONLY, (char *)data, size, offset));
}

static int do_readdir(const char *path, void *to, fuse_fill_dir_t fill, off_t, struct fuse_file_info *, enum fuse_readdir_flags) {
    struct nfsdir *dir;
    int status = CALL(nfs_opendir(nfs, path, &dir));
    if (status < 0) return status;
    for (struct nfsdirent *entry; (entry = nfs_readdir(nfs, dir));) fill(to, entry->name, NULL, 0, 0);
    nfs_closedir(nfs, dir);
    return 0;
}

static int do_unlink(const char *path) { return once(CALL(nfs_unlink(nfs, path)), ENOENT); }
static int do_rmdir(const char *path) { return once(CALL(nfs_rmdir(nfs, path)), ENOENT); }
static int do_rename(const char *from, const char *to, unsigned flags) { return flags ? -EINVAL : once(CALL(nfs_rename(nfs, from, to)), ENOENT); }
static int do_truncate(const char *path, off_t size, struct fuse_file_info *) { return CALL(nfs_truncate(nfs, path, size)); }
static int do_statfs(const char *path, struct statvfs *to) { return CALL(nfs_statvfs(nfs, path, to)); }
static int do_utimens(const char *, const struct timespec[2], struct fuse_file_info *) { return 0; }

// libnfs does not time all calls out, and opens its sockets by itself. These options make the kernel end a silent one.
static void *limit_sockets(void *) {
    for (;; usleep(RETRY_US)) {
        struct nfs_context *current = nfs;
        int socket = current ? nfs_get_fd(current) : -1;
        setsockopt(socket, IPPROTO_TCP, TCP_USER_TIMEOUT, &(int){TIMEOUT_MS}, sizeof(int));
        setsockopt(socket, IPPROTO_TCP, TCP_KEEPINTVL, &(int){1}, sizeof(int));
        setsockopt(socket, IPPROTO_TCP, TCP_KEEPIDLE, &(int){1}, sizeof(int));
        setsockopt(socket, SOL_SOCKET, SO_KEEPALIVE, &(int){1}, sizeof(int));
    }
    return NULL;
}

static void *do_init(struct fuse_conn_info *connection, struct fuse_config *) {
    pthread_create(&(pthread_t){0}, NULL, limit_sockets, NULL);
    connection->want &= ~FUSE_CAP_ATOMIC_O_TRUNC;
    return NULL;
}

int main(int count, char **words) {
    static const struct fuse_operations OPERATIONS = {
        .init = do_init, .getattr = do_getattr, .chmod = do_chmod, .chown = do_chown, .create = do_create,
        .mkdir = do_mkdir, .read = do_read, .write = do_write, .readdir = do_readdir, .unlink = do_unlink,
        .rmdir = do_rmdir, .rename = do_rename, .truncate = do_truncate, .statfs = do_statfs, .utimens = do_utimens};
    char options[512];
    if (count != 3 || !strchr(words[1], ':')) return fputs("usage: fuse-nfs HOST:/PATH DIR\n", stderr), 2;
    snprintf(options, sizeof options, "-ofsname=%s,subtype=nfs4,allow_other,default_permissions", words[1]);
    export = words[1];
    host = strsep(&export, ":");
    if (!connect_to_server()) return fprintf(stderr, "%s\n", cause), 1;
    return fuse_main(4, ((char *[]){words[0], "-s", options, words[2], NULL}), &OPERATIONS, NULL);
}
