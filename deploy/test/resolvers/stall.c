// Stops the thread with the given id until its process exits. A signal would stop all threads.
#include <stdio.h>
#include <stdlib.h>
#include <sys/ptrace.h>
#include <sys/wait.h>

int main(int argc, char **argv) {
  int thread = argc == 2 ? atoi(argv[1]) : 0, status;
  if (ptrace(PTRACE_SEIZE, thread, 0, 0) || ptrace(PTRACE_INTERRUPT, thread, 0, 0)) {
    perror("ptrace");
    return 1;
  }
  while (waitpid(thread, &status, __WALL) == thread && WIFSTOPPED(status)) {}
}
