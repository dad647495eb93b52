/*
 * An in-memory file system on libfuse: the baseline cost of a FUSE file system written in C.
 *
 * The macro benchmark compares our own channel with it. It keeps names in one hash table and
 * file contents in one piece each; the kernel may cache dentries and attributes indefinitely,
 * which is safe because nothing else changes them. Enough for the benchmark's phases and for
 * cp, tar, git and rm; hard links and xattrs are missing.
 *
 * Usage: libfuse -f DIR (libfuse's own options work)
 */
#define _GNU_SOURCE
#define FUSE_USE_VERSION 314
#include <errno.h>
#include <fuse_lowlevel.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define BUCKETS (1 << 20)
#define FOREVER 86400.0

struct node {
  struct node *in_bucket;         /* next of the same hash */
  struct node *next, **self;      /* siblings, for readdir */
  struct node *children, *parent;
  struct stat st;
  char *name, *data;
  size_t room;
  uint64_t lookups;
  bool linked;
};

static struct node *buckets[BUCKETS];
static struct node root;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static struct node *node_of(fuse_ino_t ino) {
  return ino == FUSE_ROOT_ID ? &root : (struct node *)ino;
}

static struct node **bucket(const struct node *dir, const char *name) {
  uint64_t h = (uintptr_t)dir * 0x9e3779b97f4a7c15u;
  for (; *name; name++) h = (h ^ (unsigned char)*name) * 0x100000001b3u;
  return &buckets[(h >> 20) % BUCKETS];
}

static struct node *find(const struct node *dir, const char *name) {
  struct node *n = *bucket(dir, name);
  while (n && (n->parent != dir || strcmp(n->name, name))) n = n->in_bucket;
  return n;
}

static void link_node(struct node *n, struct node *dir, const char *name) {
  struct node **b = bucket(dir, name);
  n->parent = dir;
  n->name = strdup(name);
  n->in_bucket = *b;
  *b = n;
  n->next = dir->children;
  if (n->next) n->next->self = &n->next;
  n->self = &dir->children;
  dir->children = n;
  n->linked = true;
}

static void free_unused(struct node *n) {
  if (n->linked || n->lookups > 0) return;
  free(n->data);
  free(n);
}

static void unlink_node(struct node *n) {
  struct node **b = bucket(n->parent, n->name);
  while (*b != n) b = &(*b)->in_bucket;
  *b = n->in_bucket;
  *n->self = n->next;
  if (n->next) n->next->self = n->self;
  free(n->name);
  n->linked = false;
}

static void reply_entry(fuse_req_t req, struct node *n, struct fuse_file_info *fi) {
  struct fuse_entry_param e = { .ino = (fuse_ino_t)n, .attr = n->st,
    .attr_timeout = FOREVER, .entry_timeout = FOREVER };
  n->lookups++;
  pthread_mutex_unlock(&lock);
  if (fi) fuse_reply_create(req, &e, fi);
  else fuse_reply_entry(req, &e);
}

static void reply_err(fuse_req_t req, int err) {
  pthread_mutex_unlock(&lock);
  fuse_reply_err(req, err);
}

static void do_lookup(fuse_req_t req, fuse_ino_t parent, const char *name) {
  pthread_mutex_lock(&lock);
  struct node *n = find(node_of(parent), name);
  if (n) reply_entry(req, n, NULL);
  else reply_err(req, ENOENT);
}

static void do_forget(fuse_req_t req, fuse_ino_t ino, uint64_t nr) {
  pthread_mutex_lock(&lock);
  struct node *n = node_of(ino);
  if (n != &root) {
    n->lookups -= nr;
    free_unused(n);
  }
  pthread_mutex_unlock(&lock);
  fuse_reply_none(req);
}

static void make(fuse_req_t req, fuse_ino_t parent, const char *name, mode_t mode,
                 struct fuse_file_info *fi, const char *target) {
  const struct fuse_ctx *caller = fuse_req_ctx(req);
  struct node *dir = node_of(parent);
  pthread_mutex_lock(&lock);
  if (find(dir, name)) return reply_err(req, EEXIST);
  struct node *n = calloc(1, sizeof *n);
  n->st = (struct stat){ .st_ino = (ino_t)n, .st_mode = mode, .st_nlink = S_ISDIR(mode) ? 2 : 1,
    .st_uid = caller->uid, .st_gid = caller->gid, .st_blksize = 4096 };
  clock_gettime(CLOCK_REALTIME, &n->st.st_mtim);
  n->st.st_atim = n->st.st_ctim = n->st.st_mtim;
  if (target) {
    n->data = strdup(target);
    n->st.st_size = strlen(target);
  }
  link_node(n, dir, name);
  dir->st.st_nlink += S_ISDIR(mode);
  reply_entry(req, n, fi);
}

static void do_mknod(fuse_req_t req, fuse_ino_t parent, const char *name, mode_t mode, dev_t dev) {
  (void)dev;
  make(req, parent, name, mode, NULL, NULL);
}

static void do_mkdir(fuse_req_t req, fuse_ino_t parent, const char *name, mode_t mode) {
  make(req, parent, name, mode | S_IFDIR, NULL, NULL);
}

static void do_symlink(fuse_req_t req, const char *target, fuse_ino_t parent, const char *name) {
  make(req, parent, name, S_IFLNK | 0777, NULL, target);
}

static void do_create(fuse_req_t req, fuse_ino_t parent, const char *name, mode_t mode,
                      struct fuse_file_info *fi) {
  make(req, parent, name, mode | S_IFREG, fi, NULL);
}

static void do_readlink(fuse_req_t req, fuse_ino_t ino) {
  fuse_reply_readlink(req, node_of(ino)->data);
}

static void removed(struct node *n) {
  n->parent->st.st_nlink -= S_ISDIR(n->st.st_mode);
  n->st.st_nlink = 0;
  unlink_node(n);
  free_unused(n);
}

static void do_unlink(fuse_req_t req, fuse_ino_t parent, const char *name) {
  pthread_mutex_lock(&lock);
  struct node *n = find(node_of(parent), name);
  if (!n) return reply_err(req, ENOENT);
  if (n->children) return reply_err(req, ENOTEMPTY);
  removed(n);
  reply_err(req, 0);
}

static void do_rename(fuse_req_t req, fuse_ino_t from, const char *name, fuse_ino_t to,
                      const char *to_name, unsigned flags) {
  if (flags) return (void)fuse_reply_err(req, EINVAL);
  pthread_mutex_lock(&lock);
  struct node *n = find(node_of(from), name);
  if (!n) return reply_err(req, ENOENT);
  struct node *old = find(node_of(to), to_name);
  if (old && old != n) removed(old);
  const int dirs = S_ISDIR(n->st.st_mode);
  node_of(from)->st.st_nlink -= dirs;
  node_of(to)->st.st_nlink += dirs;
  unlink_node(n);
  link_node(n, node_of(to), to_name);
  reply_err(req, 0);
}

static bool resize(struct node *n, size_t size) {
  if (size > n->room) {
    const size_t room = size < 4096 ? 4096 : size * 2;
    char *data = realloc(n->data, room);
    if (!data) return false;
    memset(data + n->room, 0, room - n->room);
    n->data = data;
    n->room = room;
  } else if (size < (size_t)n->st.st_size) {
    memset(n->data + size, 0, n->st.st_size - size);
  }
  n->st.st_size = size;
  n->st.st_blocks = (size + 511) / 512;
  return true;
}

static void do_getattr(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *fi) {
  (void)fi;
  fuse_reply_attr(req, &node_of(ino)->st, FOREVER);
}

static void do_setattr(fuse_req_t req, fuse_ino_t ino, struct stat *a, int set,
                       struct fuse_file_info *fi) {
  struct node *n = node_of(ino);
  pthread_mutex_lock(&lock);
  if (set & FUSE_SET_ATTR_MODE) n->st.st_mode = (n->st.st_mode & S_IFMT) | (a->st_mode & 07777);
  if (set & FUSE_SET_ATTR_UID) n->st.st_uid = a->st_uid;
  if (set & FUSE_SET_ATTR_GID) n->st.st_gid = a->st_gid;
  if (set & FUSE_SET_ATTR_ATIME) n->st.st_atim = a->st_atim;
  if (set & FUSE_SET_ATTR_MTIME) n->st.st_mtim = a->st_mtim;
  if (set & FUSE_SET_ATTR_ATIME_NOW) clock_gettime(CLOCK_REALTIME, &n->st.st_atim);
  if (set & FUSE_SET_ATTR_MTIME_NOW) clock_gettime(CLOCK_REALTIME, &n->st.st_mtim);
  if ((set & FUSE_SET_ATTR_SIZE) && !resize(n, a->st_size)) return reply_err(req, ENOSPC);
  pthread_mutex_unlock(&lock);
  do_getattr(req, ino, fi);
}

static void do_open(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *fi) {
  (void)ino;
  fi->keep_cache = 1;
  fuse_reply_open(req, fi);
}

static void do_read(fuse_req_t req, fuse_ino_t ino, size_t size, off_t off,
                    struct fuse_file_info *fi) {
  (void)fi;
  struct node *n = node_of(ino);
  const size_t left = off < n->st.st_size ? n->st.st_size - off : 0;
  fuse_reply_buf(req, left ? n->data + off : NULL, left < size ? left : size);
}

static void do_write(fuse_req_t req, fuse_ino_t ino, const char *buf, size_t size, off_t off,
                     struct fuse_file_info *fi) {
  (void)fi;
  struct node *n = node_of(ino);
  pthread_mutex_lock(&lock);
  if (off + (off_t)size > n->st.st_size && !resize(n, off + size)) return reply_err(req, ENOSPC);
  memcpy(n->data + off, buf, size);
  clock_gettime(CLOCK_REALTIME, &n->st.st_mtim);
  pthread_mutex_unlock(&lock);
  fuse_reply_write(req, size);
}

static void do_fsync(fuse_req_t req, fuse_ino_t ino, int dataOnly, struct fuse_file_info *fi) {
  (void)ino, (void)dataOnly, (void)fi;
  fuse_reply_err(req, 0);
}

/* The whole directory as the kernel wants it, made once per opendir. */
struct listing {
  size_t size, room;
  char *buf;
};

static void add(fuse_req_t req, struct listing *l, const char *name, const struct stat *st) {
  const size_t need = fuse_add_direntry(req, NULL, 0, name, NULL, 0);
  if (l->size + need > l->room) l->buf = realloc(l->buf, l->room = 2 * (l->size + need));
  l->size += need;
  fuse_add_direntry(req, l->buf + l->size - need, need, name, st, l->size);
}

static void do_opendir(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *fi) {
  struct listing *l = calloc(1, sizeof *l);
  pthread_mutex_lock(&lock);
  struct node *dir = node_of(ino);
  add(req, l, ".", &dir->st);
  add(req, l, "..", &dir->st);
  for (struct node *n = dir->children; n; n = n->next) add(req, l, n->name, &n->st);
  pthread_mutex_unlock(&lock);
  fi->fh = (uint64_t)l;
  fuse_reply_open(req, fi);
}

static void do_readdir(fuse_req_t req, fuse_ino_t ino, size_t size, off_t off,
                       struct fuse_file_info *fi) {
  (void)ino;
  const struct listing *l = (struct listing *)fi->fh;
  size_t end = off;
  /* whole entries only: each gives the offset of the next */
  while (end < l->size) {
    uint64_t next;
    memcpy(&next, l->buf + end + 8, sizeof next);
    if (next - off > size) break;
    end = next;
  }
  fuse_reply_buf(req, l->buf + off, end - off);
}

static void do_releasedir(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *fi) {
  (void)ino;
  struct listing *l = (struct listing *)fi->fh;
  free(l->buf);
  free(l);
  fuse_reply_err(req, 0);
}

static const struct fuse_lowlevel_ops ops = {
  .lookup = do_lookup, .forget = do_forget, .getattr = do_getattr, .setattr = do_setattr,
  .readlink = do_readlink, .mknod = do_mknod, .mkdir = do_mkdir, .symlink = do_symlink,
  .unlink = do_unlink, .rmdir = do_unlink, .rename = do_rename, .create = do_create,
  .open = do_open, .read = do_read, .write = do_write, .fsync = do_fsync,
  .opendir = do_opendir, .readdir = do_readdir, .releasedir = do_releasedir,
};

int main(int argc, char **argv) {
  struct fuse_args args = FUSE_ARGS_INIT(argc, argv);
  struct fuse_cmdline_opts opts;
  root.st = (struct stat){ .st_ino = FUSE_ROOT_ID, .st_mode = S_IFDIR | 0755, .st_nlink = 2 };
  root.linked = true;
  if (fuse_parse_cmdline(&args, &opts) != 0 || !opts.mountpoint) return 2;
  struct fuse_session *se = fuse_session_new(&args, &ops, sizeof ops, NULL);
  if (!se || fuse_set_signal_handlers(se) != 0 || fuse_session_mount(se, opts.mountpoint) != 0) {
    return 1;
  }
  const int status = fuse_session_loop_mt(se, NULL);
  fuse_session_unmount(se);
  fuse_session_destroy(se);
  return status == 0 ? 0 : 1;
}
