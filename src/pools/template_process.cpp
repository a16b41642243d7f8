#include "pools/template_process.hpp"

#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>

#include "base/system.hpp"

namespace leveret::core {

std::optional<std::uint32_t> next_child(int socket) {
  std::uint32_t child = 0;
  if (os::uninterrupted([&] { return recv(socket, &child, sizeof child, 0); }) != sizeof child) return std::nullopt;
  return child;
}

bool fork_child(int socket, std::uint32_t child, void (*end)(int code)) {
  forked_child answer{child, 0, ECHILD};
  int ends[2] = {-1, -1};  // the template's, and that of the two forks
  const pid_t middle = socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) == 0 ? fork() : -1;
  if (middle < 0) answer.error = errno;
  char go = 1;
  if (middle == 0) {
    close(socket);
    close(ends[0]);
    const pid_t pid = fork();
    if (pid != 0) {
      answer = pid > 0 ? forked_child{child, pid, 0} : forked_child{child, 0, errno};
      (void)!send(ends[1], &answer, sizeof answer, MSG_NOSIGNAL);
      end(0);
    }
    setsid();
    if (os::uninterrupted([&] { return recv(ends[1], &go, 1, 0); }) != 1) end(1);  // the template has died
    close(ends[1]);
    return true;
  }
  if (middle > 0) {
    os::uninterrupted([&] { return waitpid(middle, nullptr, 0); });  // now the child is adopted
    (void)!recv(ends[0], &answer, sizeof answer, MSG_DONTWAIT);
  }
  if (os::uninterrupted([&] { return send(socket, &answer, sizeof answer, MSG_NOSIGNAL); }) > 0 && answer.pid != 0) {
    (void)!send(ends[0], &go, 1, MSG_NOSIGNAL);
  }
  for (const int each : ends) close(each);
  return false;
}

}  // namespace leveret::core
