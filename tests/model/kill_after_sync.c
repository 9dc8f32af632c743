// A library for LD_PRELOAD that kills an agent right after a chosen fsync or fdatasync. Each sync removes one byte from the file
// $SYNC_COUNTDOWN, and the sync that removes the last byte is fatal. Nothing happens while that file is missing or empty.
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char *countdown;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

// The launcher and its helpers pass the library on. The agent does not, so its children are never killed.
__attribute__((constructor)) static void find_agent(void) {
  char path[4096] = "";
  if (readlink("/proc/self/exe", path, sizeof path - 1) < 0) return;
  const char *name = strrchr(path, '/') + 1;
  if (strcmp(name, "deno") != 0 && strcmp(name, "hypercore") != 0) return;
  countdown = getenv("SYNC_COUNTDOWN");
  unsetenv("LD_PRELOAD");
}

static int count(int result) {
  if (result != 0 || countdown == NULL) return result;
  struct stat file;
  pthread_mutex_lock(&mutex);
  if (stat(countdown, &file) == 0 && file.st_size > 0 && truncate(countdown, file.st_size - 1) == 0 && file.st_size == 1) {
    kill(getpid(), SIGKILL);
  }
  pthread_mutex_unlock(&mutex);
  return 0;
}

int fsync(int fd) {
  return count(syscall(SYS_fsync, fd));
}

int fdatasync(int fd) {
  return count(syscall(SYS_fdatasync, fd));
}
