// Preloaded into each run. It fixes what tokio's paused clock leaves open: jitter, the order of `select!` arms and of
// hash maps, and the wall clock, which is the modification time of the file in SIMULATED_CLOCK.
#define _GNU_SOURCE
#include <stdint.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
  static __thread uint64_t state;
  (void)flags;
  if (state == 0) state = 1 + strtoull(getenv("SIMULATED_ENTROPY"), NULL, 10);
  for (size_t at = 0; at < length; at++) {
    state = state * 6364136223846793005u + 1442695040888963407u;
    ((unsigned char *)buffer)[at] = state >> 56;
  }
  return length;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  struct stat file;
  if (clock != CLOCK_REALTIME) return syscall(SYS_clock_gettime, clock, time);
  if (stat(getenv("SIMULATED_CLOCK"), &file) != 0) abort();
  *time = file.st_mtim;
  return 0;
}
