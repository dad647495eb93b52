/*
 * The system calls of the benchmarks in this directory. Prints their elapsed time in nanoseconds.
 *
 *   caller stat PATH TIMES     stat(2) as a user who does not own the root directory
 *   caller hidden FILE TIMES   LISTXATTR_HIDDEN, which writes through a pointer
 *   caller path FILE TIMES     INO_PATH, which also needs a capability
 *   caller fill DIR FILES      creates empty files
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define OTHER_UID 1001

struct listxattr_hidden {
	uint64_t id_pos, buf_ptr;
	uint32_t buf_bytes, hash_pos;
};

struct ino_path {
	uint64_t ino, dir_ino, dir_pos, result_ptr;
	uint16_t result_bytes;
	uint8_t pad[6];
};

#define INO_PATH _IOW(0xe8, 2, struct ino_path)
#define LISTXATTR_HIDDEN _IOWR(0xe8, 8, struct listxattr_hidden)

static long must(long result, const char *what)
{
	if (result < 0) {
		fprintf(stderr, "caller: %s: %s\n", what, strerror(errno));
		exit(1);
	}
	return result;
}

static long long now_ns(void)
{
	struct timespec t;

	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

int main(int argc, char **argv)
{
	static char buf[4096];
	struct stat st;

	if (argc != 4)
		return 2;
	const char *mode = argv[1];
	int fd = must(open(argv[2], O_RDONLY), argv[2]);
	must(fstat(fd, &st), "fstat");
	if (strcmp(mode, "stat") == 0)
		must(setuid(OTHER_UID), "setuid");

	long long start_ns = now_ns();
	for (long i = 0, times = atol(argv[3]); i < times; i++) {
		if (strcmp(mode, "stat") == 0) {
			must(stat(argv[2], &st), "stat");
		} else if (strcmp(mode, "hidden") == 0) {
			struct listxattr_hidden arg = { .buf_ptr = (uintptr_t)buf, .buf_bytes = sizeof(buf) };
			/* Without a name in the result, nothing would be written. */
			if (must(ioctl(fd, LISTXATTR_HIDDEN, &arg), "LISTXATTR_HIDDEN") == 0)
				return 1;
		} else if (strcmp(mode, "path") == 0) {
			struct ino_path arg = {
				.ino = st.st_ino, .result_ptr = (uintptr_t)buf, .result_bytes = sizeof(buf),
			};
			must(ioctl(fd, INO_PATH, &arg), "INO_PATH");
		} else {
			snprintf(buf, sizeof(buf), "file-%07ld", i);
			must(mknodat(fd, buf, S_IFREG | 0644, 0), "mknod");
		}
	}
	printf("%lld\n", now_ns() - start_ns);
	return 0;
}
