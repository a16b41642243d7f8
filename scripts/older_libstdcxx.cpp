/// Linked into wheels with `--wrap`, so that they work with the libstdc++ of GCC 11, which RHEL 9 has.
///
/// GCC 12 has a second version of `std::condition_variable::wait`, and programs need that one by default. It differs
/// from the first only if a waiting thread is ended by `pthread_cancel`, which Leveret never calls.
#include <condition_variable>
#include <mutex>

#define LEVERET_WAIT "_ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE"

extern "C" void first_wait(std::condition_variable*, std::unique_lock<std::mutex>*);
asm(".symver first_wait," LEVERET_WAIT "@GLIBCXX_3.4.11");

[[gnu::visibility("hidden")]] void wrapped_wait(std::condition_variable* changed,
                                                std::unique_lock<std::mutex>* lock) asm("__wrap_" LEVERET_WAIT);
void wrapped_wait(std::condition_variable* changed, std::unique_lock<std::mutex>* lock) { first_wait(changed, lock); }
