/*
 * Calls fsync in a loop in the current directory, and prints the calls per second.
 *
 * Usage: load create|overwrite THREADS MILLISECONDS
 *
 *   create      create a file, write 4 KiB, fsync, close
 *   overwrite   overwrite 4 KiB of an existing file, fdatasync
 */
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define THREADS_MAX 64
#define BLOCK_BYTES 4096
#define FILE_BLOCKS 64

static char data[FILE_BLOCKS * BLOCK_BYTES];
static _Atomic long calls;
static double end_sec;
static int existing_fd = -1;

static double now_sec(void)
{
	struct timespec ts;

	clock_gettime(CLOCK_MONOTONIC, &ts);
	return ts.tv_sec + ts.tv_nsec / 1e9;
}

static void check(int ok)
{
	if (!ok) {
		perror("load");
		exit(1);
	}
}

static int create(long nr, ssize_t bytes)
{
	char name[32];
	int fd;

	snprintf(name, sizeof(name), "f%ld", nr);
	fd = open(name, O_CREAT | O_EXCL | O_WRONLY, 0644);
	check(fd >= 0 && write(fd, data, bytes) == bytes && !fsync(fd));
	return fd;
}

static void *work(void *unused)
{
	while (now_sec() < end_sec) {
		long nr = calls++;
		off_t at = nr * 37 % FILE_BLOCKS * BLOCK_BYTES;

		if (existing_fd < 0)
			check(!close(create(nr, BLOCK_BYTES)));
		else
			check(pwrite(existing_fd, data, BLOCK_BYTES, at) == BLOCK_BYTES &&
			      !fdatasync(existing_fd));
	}
	return unused;
}

int main(int argc, char **argv)
{
	pthread_t threads[THREADS_MAX];
	int i, count = argc == 4 ? atoi(argv[2]) : 0;
	double start_sec;

	if (count < 1 || count > THREADS_MAX) {
		fprintf(stderr, "usage: load create|overwrite THREADS MILLISECONDS\n");
		return 2;
	}
	memset(data, 'x', sizeof(data));
	if (!strcmp(argv[1], "overwrite"))
		existing_fd = create(0, sizeof(data));
	start_sec = now_sec();
	end_sec = start_sec + atoi(argv[3]) / 1e3;
	for (i = 0; i < count; i++)
		check(!pthread_create(&threads[i], NULL, work, NULL));
	for (i = 0; i < count; i++)
		pthread_join(threads[i], NULL);
	printf("%f\n", calls / (now_sec() - start_sec));
	return 0;
}
