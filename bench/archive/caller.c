/*
 * A standalone C program that queries a mount through the archive ioctls.
 *
 *   caller sync MOUNT                  commits everything
 *   caller touch MOUNT FILES CHANGES   changes that many of FILES files, spread over all
 *   caller walk MOUNT SEQ ROOM TIMES   inodes whose contents changed after SEQ, ROOM in each call
 *   caller search MOUNT NAME TIMES     inodes that have the xattr NAME
 *   caller stat MOUNT NAME             stats NAME about once a millisecond, until its input ends
 *
 * `walk` and `search` print a line per repetition: the inode count and microseconds. `stat` prints
 * the start on the monotonic clock and the duration of each call, in microseconds. All print the
 * greatest committed seq before they exit.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define PER_DIR 1000
#define INOS_MAX 4096

struct entry {
	uint64_t major, ino;
	uint32_t minor, pad;
};

struct walk_inodes {
	struct entry first, last;
	uint64_t entries_ptr;
	uint32_t nr_entries;
	uint8_t index, pad[11];
};

struct search_xattrs {
	uint64_t next_ino, last_ino, name_ptr, inodes_ptr, output_flags, nr_inodes;
	uint16_t name_bytes;
	uint8_t pad[6];
};

struct statfs_more {
	uint64_t fsid, rid, committed_seq, total_meta_blocks, total_data_blocks, reserved_meta_blocks;
};

#define WALK_INODES _IOW(0xe8, 1, struct walk_inodes)
#define SEARCH_XATTRS _IOW(0xe8, 9, struct search_xattrs)
#define STATFS_MORE _IOR(0xe8, 10, struct statfs_more)
#define DATA_SEQ 1

static int root;

static long must(long result, const char *what)
{
	if (result < 0) {
		fprintf(stderr, "caller: %s: %s\n", what, strerror(errno));
		exit(1);
	}
	return result;
}

static double now_us(void)
{
	struct timespec ts;

	clock_gettime(CLOCK_MONOTONIC, &ts);
	return ts.tv_sec * 1e6 + ts.tv_nsec / 1e3;
}

static void touch(long files, long changes)
{
	char name[64];

	for (long i = 0; i < files; i += files / changes) {
		snprintf(name, sizeof(name), "%ld/%ld", i / PER_DIR, i);
		int fd = must(openat(root, name, O_WRONLY | O_APPEND), "open");
		must(write(fd, "x", 1), "write");
		close(fd);
	}
}

static long walk(uint64_t seq, uint32_t room, struct entry *entries)
{
	struct walk_inodes arg = {
		.first = { .major = seq + 1 }, .last = { UINT64_MAX, UINT64_MAX, UINT32_MAX, 0 },
		.entries_ptr = (uintptr_t)entries, .nr_entries = room, .index = DATA_SEQ,
	};
	long nr, total = 0;

	while ((nr = must(ioctl(root, WALK_INODES, &arg), "WALK_INODES")) > 0) {
		total += nr;
		arg.first = entries[nr - 1];
		arg.first.ino++;
	}
	return total;
}

static long search(const char *name)
{
	uint64_t inos[INOS_MAX];
	struct search_xattrs arg = {
		.last_ino = UINT64_MAX, .name_ptr = (uintptr_t)name, .name_bytes = strlen(name),
		.inodes_ptr = (uintptr_t)inos, .nr_inodes = INOS_MAX,
	};
	long nr, total = 0;

	do {
		nr = must(ioctl(root, SEARCH_XATTRS, &arg), "SEARCH_XATTRS");
		total += nr;
		if (nr > 0)
			arg.next_ino = inos[nr - 1] + 1;
	} while (nr > 0 && !(arg.output_flags & 1));
	return total;
}

static void stat_until_eof(const char *name)
{
	struct pollfd input = { .fd = 0, .events = POLLIN };
	struct stat st;
	double due = now_us();

	while (poll(&input, 1, 0) == 0) {
		/* A fixed interval could fall in step with the daemon's slices. */
		due += 500 + rand() % 1000;
		double start = due, pause = due - now_us();

		/* A call that had to wait for its predecessor counts from the time when it was due. */
		if (pause > 0) {
			usleep(pause);
			start = now_us();
		}
		must(fstatat(root, name, &st, 0), "stat");
		printf("%.0f %.0f\n", start, now_us() - start);
	}
}

int main(int argc, char **argv)
{
	struct statfs_more st;
	const char *what = argc > 2 ? argv[1] : "";
	long a = argc > 3 ? atol(argv[3]) : 0, b = argc > 4 ? atol(argv[4]) : 0;

	root = must(open(argc > 2 ? argv[2] : "", O_RDONLY), "open");
	if (!strcmp(what, "touch"))
		touch(a, b);
	else if (!strcmp(what, "stat"))
		stat_until_eof(argv[3]);
	else if (!strcmp(what, "walk")) {
		struct entry *entries = calloc(b, sizeof(*entries));

		for (int i = 0; i < atoi(argv[5]); i++) {
			double start = now_us();
			long nr = walk(a, b, entries);

			printf("%ld %.0f\n", nr, now_us() - start);
		}
	} else if (!strcmp(what, "search")) {
		for (int i = 0; i < b; i++) {
			double start = now_us();
			long nr = search(argv[3]);

			printf("%ld %.0f\n", nr, now_us() - start);
		}
	}
	must(fsync(root), "fsync");
	must(ioctl(root, STATFS_MORE, &st), "STATFS_MORE");
	printf("seq %llu\n", (unsigned long long)st.committed_seq);
	return 0;
}
