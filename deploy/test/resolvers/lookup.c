// Prints the IPv4 result of getaddrinfo for each argument: the address, their number, NXDOMAIN or FAILED.
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>

static void lookup(const char *name) {
  struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *results;
  int error = getaddrinfo(name, NULL, &hints, &results), count = 0;
  if (error) {
    printf("%s %s\n", name, error == EAI_NONAME ? "NXDOMAIN" : "FAILED");
    return;
  }
  char address[INET_ADDRSTRLEN];
  for (struct addrinfo *result = results; result; result = result->ai_next) {
    if (result->ai_family != AF_INET) continue;
    inet_ntop(AF_INET, &((struct sockaddr_in *)result->ai_addr)->sin_addr, address, sizeof address);
    count++;
  }
  if (count == 1) printf("%s %s\n", name, address);
  else printf("%s %d\n", name, count);
  freeaddrinfo(results);
}

int main(int argc, char **argv) {
  for (int i = 1; i < argc; i++) lookup(argv[i]);
}
