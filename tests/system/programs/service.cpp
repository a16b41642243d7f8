// A worker without Python, with tasks that crash, hang and grow, for test_programs.py and test_crashes.py.
//
// The environment variable SERVICE has words that choose what it does besides. It writes to the file `events`.
#include <setjmp.h>
#include <signal.h>
#include <sys/mman.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <cstdlib>
#include <fstream>
#include <leveret/worker.hpp>
#include <string>
#include <thread>
#include <vector>

namespace {

using namespace std::chrono_literals;

bool is_asked(const char* word) {
  const char* const words = std::getenv("SERVICE");
  return words != nullptr && std::string(words).find(word) != std::string::npos;
}

void log_event(const std::string& event) {
  const char* const number = std::getenv("LEVERET_PROCESS_NUMBER");
  std::ofstream("events", std::ios::app) << event + (number != nullptr ? std::string(" in ") + number : "") + '\n';
}

void wait_for_file(const std::string& file) {
  log_event("waits for " + file);
  while (access(file.c_str(), F_OK) != 0) std::this_thread::sleep_for(5ms);
}

struct model {
  model() {
    if (is_asked("slow")) wait_for_file("loaded");
    if (is_asked("broken")) throw std::runtime_error("no weights");
    log_event("entered");
  }
  model(const model&) = delete;
  ~model() { log_event("left"); }
};

// ---- crashes ----

volatile int* volatile no_pixel = nullptr;
int (*volatile no_function)() = nullptr;
volatile int depth = 0;

[[gnu::noinline]] int read_pixel() { return *no_pixel; }
[[gnu::noinline]] int call_nothing() { return no_function() + 1; }
[[gnu::noinline]] void recurse() {
  if (++depth > 0) recurse();
  --depth;
}
/// glibc aborts while it has the lock of its heap.
[[gnu::noinline]] int free_twice() {
  void* volatile block = std::malloc(4000);
  std::free(block);
  std::free(block);
  return depth;
}
/// The unwinder cannot go on from here.
[[gnu::noinline]] int smash_stack() {
  static_cast<volatile std::uintptr_t*>(__builtin_frame_address(0))[1] = 16;
  return *no_pixel;
}

int crash(const std::string& how) {
  if (how == "thread") std::thread([] { depth = read_pixel(); }).join();
  if (how == "recurse") recurse();
  if (how == "call_nothing") return call_nothing() + 1;
  if (how == "free_twice") return free_twice() + 1;
  if (how == "smash_stack") return smash_stack() + 1;
  return read_pixel() + 1;
}

// ---- a runtime that uses SIGSEGV itself, and reports other ones ----

thread_local char* volatile guarded_page = nullptr;
thread_local sigjmp_buf* volatile trap = nullptr;

void on_segv(int number, siginfo_t* info, void*) {
  if (guarded_page != nullptr && info->si_addr == guarded_page) {
    if (trap != nullptr) siglongjmp(*trap, 1);
    mprotect(guarded_page, 1, PROT_WRITE);
    return;
  }
  log_event("reported");
  if (is_asked("exits")) _exit(7);
  if (is_asked("aborts")) std::abort();
  signal(number, SIG_DFL);
}

/// Gets SIGSEGV, recovers, and waits for a file.
void recover(bool jumps, const std::string& file) {
  sigjmp_buf here;
  trap = jumps ? &here : nullptr;
  guarded_page = static_cast<char*>(mmap(nullptr, 1, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
  if (sigsetjmp(here, 1) == 0) *static_cast<volatile char*>(guarded_page) = 1;
  trap = nullptr;
  wait_for_file(file);
}

void start_runtime() {
  struct sigaction action{};
  action.sa_sigaction = on_segv;
  action.sa_flags = SA_SIGINFO;
  if (is_asked("runtime")) sigaction(SIGSEGV, &action, nullptr);
}

// ---- a program with a worker inside ----

leveret::embedded_worker* embedded = nullptr;

int run_embedded(int argc, char** argv) {
  leveret::embedded_worker worker(std::vector<std::string>(argv + 1, argv + argc));
  embedded = &worker;
  signal(SIGTERM, [](int) { log_event("own signal"); });
  signal(SIGUSR2, [](int) { embedded->stop(); });
  if (is_asked("stopped")) worker.stop();
  std::thread running([&worker] { log_event("returned " + std::to_string(worker.run())); });
  if (is_asked("twice")) {
    wait_for_file("second");
    log_event("second returned " + std::to_string(leveret::embedded_worker({"--url", "memory://", "--burst"}).run()));
  }
  running.join();
  if (is_asked("stays")) wait_for_file("exit");
  return 0;
}

}  // namespace

LEVERET_TASKS(tasks) {
  tasks.lifespan([] { return model(); });
  tasks.lifespan(start_runtime);
  tasks.add("pid", [] { return static_cast<int>(getpid()); });
  tasks.add("crash", crash).max_retries(0);
  tasks.add("recover", recover).max_retries(0);
  tasks.add("wait", [](leveret::context& context, const std::string& file) {
    wait_for_file(file);
    context.log(leveret::log_level::info, "it has come");
  });
  tasks.add("hang", [] { wait_for_file("never"); }).hard_limit(100ms).max_retries(0);
  const auto grow = [] {
    static const std::vector<char> block(100u << 20, 1);
    wait_for_file("never");
    return block.size();
  };
  tasks.add("grow", grow).memory_limit(is_asked("megabytes") ? 64 : 64 << 20).max_retries(0);
  tasks.add("modest", wait_for_file).memory_limit(64 << 20).max_retries(0);
  const auto fail = [](bool crashes) { return crashes ? read_pixel() : throw std::runtime_error("busy"); };
  tasks.add("soon", fail).backoff(is_asked("at once") ? 0ms : 1ms, 2ms).max_retries(20);
  tasks.add("late", fail).backoff(24h * 365 * 50);
}

int main(int argc, char** argv) {
  if (is_asked("embedded")) return run_embedded(argc, argv);
  // An argument of its own, which `run_worker` never sees.
  if (is_asked("moves") && chdir(argv[--argc]) != 0) return 3;
  log_event("main");
  const int code = leveret::run_worker(argc, argv);
  log_event("after");
  return code;
}
