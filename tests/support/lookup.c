/* Prints what the C library resolves: the addresses of a name in its order, or the name of an IPv4 address. */
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>

int main(int argc, char **argv) {
  struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
  if (argc != 2 || getaddrinfo(argv[1], NULL, &hints, &found) != 0) return 1;
  int flags = inet_addr(argv[1]) == INADDR_NONE ? NI_NUMERICHOST : NI_NAMEREQD;
  for (; found != NULL; found = found->ai_next) {
    char text[256];
    if (getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, NULL, 0, flags) != 0) return 1;
    puts(text);
  }
  return 0;
}
