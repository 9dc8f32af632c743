// The service of the model-based test. It keeps one row per line in /data/rows. VERSION is 1 to 5.
// Version 3 migrates the data, and then fails. So does any version if FAIL is set. Version 4 fails at once.
// Version 5 leaves its own data alone, stores a row in the service "db", and then fails.
//
//   ledger serve NAME   locks the data, and serves HTTP: "GET /ROW" stores a row, and each response has the version and all rows
//                       "GET /late-ROW" keeps a row in memory, and writes it without a sync when the server is stopped
//   ledger job ROW      stores a row without the lock, as a client of a database would
//   ledger check        succeeds once the server listens
#define _GNU_SOURCE
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

static char rows[1 << 20];
static char late_rows[1024];

static int must(int result, const char *what) {
  if (result >= 0) return result;
  perror(what);
  exit(1);
}

static void load(void) {
  int file = must(open("/data/rows", O_RDONLY | O_CREAT, 0644), "open");
  rows[must(read(file, rows, sizeof rows - 1), "read")] = 0;
  close(file);
}

// The row is durable when this returns. The first line break ends a row that a power cut has torn.
static void store(const char *row) {
  char line[128];
  int file = must(open("/data/rows", O_WRONLY | O_APPEND | O_CREAT, 0644), "open");
  must(write(file, line, snprintf(line, sizeof line, "\n%s\n", row)), "write");
  must(fsync(file), "fsync");
  close(file);
  int directory = must(open("/data", O_RDONLY), "open");
  must(fsync(directory), "fsync");
  close(directory);
}

// Later versions migrate the data. Version 1 cannot handle migrated data, and leaves evidence that it has tried.
static void migrate(void) {
  load();
  int is_migrated = strstr(rows, "\nmigrated\n") != NULL;
  if (VERSION > 1 && !is_migrated) store("migrated");
  if (VERSION == 1 && is_migrated) store("downgraded");
}

static void respond(int client) {
  char request[1024] = "", row[64];
  struct timeval timeout = {.tv_sec = 1};
  setsockopt(client, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
  for (int size = 0, count; !strstr(request, "\r\n\r\n"); size += count) {
    count = read(client, request + size, sizeof request - 1 - size);
    if (count <= 0) return;
  }
  if (sscanf(request, "GET /%63[a-z0-9-]", row) == 1) {
    size_t used = strlen(late_rows);
    if (strncmp(row, "late-", 5)) store(row);
    else snprintf(late_rows + used, sizeof late_rows - used, "\n%s\n", row);
  }
  load();
  dprintf(client, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %zu\r\n\r\n%d\n%s", strlen(rows) + 2, VERSION, rows);
}

static void migrate_as_client(void) {
  struct addrinfo *db;
  char response[64];
  int server = must(socket(AF_INET, SOCK_STREAM, 0), "socket");
  if (getaddrinfo("db", "8080", &(struct addrinfo){.ai_family = AF_INET}, &db) != 0) return;
  must(connect(server, db->ai_addr, db->ai_addrlen), "connect");
  dprintf(server, "GET /migrated-by-client HTTP/1.1\r\n\r\n");
  while (read(server, response, sizeof response) > 0) {}
}

// Like a database, the server takes a moment to shut down, and holds its lock meanwhile.
static void stop(int signal) {
  usleep(300000);
  if (*late_rows) must(write(open("/data/rows", O_WRONLY | O_APPEND), late_rows, strlen(late_rows)), "write");
  _exit(0);
}

int main(int argc, char **argv) {
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(8080)};
  int listener = must(socket(AF_INET, SOCK_STREAM, 0), "socket");
  if (!strcmp(argv[1], "check")) return connect(listener, (void *)&address, sizeof address) != 0;
  if (!strcmp(argv[1], "job")) {
    migrate();
    store(argv[2]);
    return 0;
  }
  if (VERSION == 5) migrate_as_client();
  if (VERSION >= 4) return 1;
  signal(SIGTERM, stop);
  signal(SIGPIPE, SIG_IGN);
  int lock = must(open("/data/lock", O_RDWR | O_CREAT, 0644), "open");
  if (flock(lock, LOCK_EX | LOCK_NB) != 0) store("second-writer");
  migrate();
  if (VERSION == 3 || getenv("FAIL")) return 1;
  setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
  must(bind(listener, (void *)&address, sizeof address), "bind");
  must(listen(listener, 64), "listen");
  for (;;) {
    int client = must(accept(listener, NULL, NULL), "accept");
    respond(client);
    close(client);
  }
}
