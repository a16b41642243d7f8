/// Defines the tasks that a program or plugin can run.
#pragma once

#include <algorithm>
#include <functional>
#include <leveret/batch.hpp>
#include <leveret/handler.hpp>
#include <leveret/lifespan.hpp>
#include <leveret/limit.hpp>
#include <memory>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// A task that is not registered yet. Until it is, its state is destroyed here.
struct pending_task {
  std::string name;
  std::string queue{};
  std::string signature{};
  std::string limits{};   // JSON objects with commas between them
  std::string backoff{};  // members of the signature, each after a comma; the next one too
  std::string memory_limit{};
  leveret_task abi{};
  /// The function of the host that adds it. Hosts that would ignore a part of its signature lack that function.
  const char* (*leveret_host::*add)(leveret_registry*, const leveret_task*) = &leveret_host::add_task;
  task_base* about = nullptr;  // part of its state

  explicit pending_task(std::string called) : name(std::move(called)) {
    abi.size = sizeof(leveret_task);
    abi.max_retries = -1;
  }
  pending_task(const pending_task&) = delete;
  pending_task& operator=(const pending_task&) = delete;
  ~pending_task() {
    if (abi.destroy_state != nullptr) abi.destroy_state(abi.state);
  }

  /// `state` contains a task_base at `base`, and `destroy` destroys it.
  void hold(void* state, task_base& base, void (*destroy)(void*), std::string (*returns)(int depth)) {
    abi.state = state;
    abi.destroy_state = destroy;
    about = &base;
    signature = "{\"args\":" + base.parameters.describe_json() + ",\"returns\":";
    append_quoted(signature, returns(0));
    signature += '}';
  }
};

/// A handler that all threads share, or a factory for one handler per thread, with what its call needs.
template <class Callable>
struct task_state : task_base {
  template <class C>
  task_state(const leveret_host* by, parameter_list takes, C&& given)
      : task_base{by, std::move(takes)}, callable(std::forward<C>(given)) {}
  Callable callable;

  static void destroy(void* self) { delete static_cast<task_state*>(self); }
};

template <class Handler>
leveret_outcome call_shared(void* self, leveret_call* call) {
  auto& task = *static_cast<task_state<Handler>*>(self);
  return run(task, call, task.callable);
}

template <class Factory, class Handler>
struct thread_task {
  using state = task_state<Factory>;
  struct instance {
    const state& task;
    Handler handler;
  };

  static void* make(void* self, leveret_call* call) noexcept {
    auto& task = *static_cast<state*>(self);
    try {
      return new instance{task, std::invoke(task.callable)};
    } catch (const leveret_thrown&) {
      return nullptr;  // never reached, as in `run`
    } catch (...) {
      (void)end_by_exception(task.host, call, task.rules);
      return nullptr;
    }
  }
  static leveret_outcome call(void* self, leveret_call* call) {
    auto& made = *static_cast<instance*>(self);
    return run(made.task, call, made.handler);
  }
  static void destroy(void* self) { delete static_cast<instance*>(self); }
};

}  // namespace detail

/// The options of a task that was just added. Valid as long as its task_set.
class task_options {
 public:
  explicit task_options(detail::pending_task& task) noexcept : task_(&task) {}

  /// How often a failed job is retried, if the job has no limit of its own. Default: the worker's limit, which is 3.
  /// Throws std::invalid_argument if negative.
  task_options& max_retries(int count) {
    if (count < 0) throw std::invalid_argument("task \"" + task_->name + "\": max_retries must be 0 or more");
    task_->abi.max_retries = count;
    return *this;
  }
  /// A retry waits for a random time: at most `first` after the first failure, and this limit doubles up to `longest`.
  /// Default: 1 s and 300 s. Throws std::invalid_argument unless `first` is more than 0, or if the worker is too old.
  task_options& backoff(std::chrono::duration<double, std::milli> first,
                        std::chrono::duration<double, std::milli> longest = std::chrono::seconds(300)) {
    detail::require_lifespans(task_->about->host, "the backoff of task \"" + task_->name + '"');
    const auto base = detail::to_milliseconds(first).count();
    if (base == 0) throw std::invalid_argument("task \"" + task_->name + "\": backoff must be more than 0 seconds");
    task_->backoff = ",\"backoff_ms\":" + std::to_string(base) + ",\"longest_backoff_ms\":" +
                     std::to_string(std::max(base, detail::to_milliseconds(longest).count()));
    return *this;
  }
  /// If its process has more resident memory than this during an attempt, it is killed as for a `hard_limit`. Throws
  /// std::invalid_argument below 1 MiB, or if the worker is too old.
  task_options& memory_limit(std::int64_t bytes) {
    detail::require_lifespans(task_->about->host, "the memory limit of task \"" + task_->name + '"');
    if (bytes < 1 << 20) {
      throw std::invalid_argument("task \"" + task_->name +
                                  "\": memory_limit must be a number of bytes from 1 MiB, like 4LL << 30, not " +
                                  std::to_string(bytes));
    }
    task_->memory_limit = ",\"memory_limit\":" + std::to_string(bytes);
    return *this;
  }
  /// The queue that a worker consumes for this task if it gets no list of queues. Default: `native`.
  task_options& queue(std::string name) {
    task_->queue = std::move(name);
    return *this;
  }
  /// An attempt that takes longer is killed with its process. The worker starts a new process, and the job is
  /// retried as after a crash. A program needs `--processes` for that, and warns without it. Rounded up
  /// to milliseconds. Throws std::invalid_argument unless it is more than 0.
  template <class Rep, class Period>
  task_options& hard_limit(std::chrono::duration<Rep, Period> time) {
    task_->abi.hard_limit_ms = detail::to_milliseconds(time).count();
    if (task_->abi.hard_limit_ms > 0) return *this;
    throw std::invalid_argument("task \"" + task_->name + "\": hard_limit must be more than 0 seconds");
  }
  /// After this time `context.cancelled()` is true, so that the handler can end by itself before a `hard_limit` kills
  /// its process. Throws std::invalid_argument unless it is more than 0.
  template <class Rep, class Period>
  task_options& soft_limit(std::chrono::duration<Rep, Period> time) {
    task_->about->rules.soft_limit = detail::to_milliseconds(time);
    if (task_->about->rules.soft_limit.count() > 0) return *this;
    throw std::invalid_argument("task \"" + task_->name + "\": soft_limit must be more than 0 seconds");
  }
  /// Limits how many of its jobs run or start over all workers: `limit(leveret::at_most(2).key("customer"))`. Call it
  /// once for each limit. Throws std::invalid_argument if the key or the cost is not the name of an argument, or if the
  /// worker is too old to apply limits.
  task_options& limit(const at_most& most) {
    const detail::task_base& about = *task_->about;
    if (!LEVERET_HOST_HAS(about.host, add_limited_task)) {
      throw std::invalid_argument("task \"" + task_->name +
                                  "\" has a limit, and this worker is too old to apply limits; upgrade Leveret");
    }
    if (!most.cost_.empty() && !LEVERET_HOST_HAS(about.host, add_task_with_cost)) {
      throw std::invalid_argument(
          "task \"" + task_->name +
          "\" has a limit with a cost, and this worker is too old to count costs; upgrade Leveret");
    }
    if (task_->add == &leveret_host::add_task) task_->add = &leveret_host::add_limited_task;
    if (!most.cost_.empty() && task_->add != &leveret_host::add_batch_task)
      task_->add = &leveret_host::add_task_with_cost;
    const std::string described = most.describe_json(task_->name, about.parameters, about.host);
    task_->limits += (task_->limits.empty() ? "" : ",") + described;
    return *this;
  }
  /// If the handler throws an E, or a class derived from it, the job is dead immediately, because another attempt would
  /// fail in the same way.
  template <class... E>
  task_options& reject_on() {
    static_assert(sizeof...(E) != 0, "leveret: say which exceptions: reject_on<no_such_image>()");
    (task_->about->rules.rejects.push_back(&detail::is_handling<E>), ...);
    return *this;
  }

 private:
  detail::pending_task* task_;
};

/// Collects tasks. `LEVERET_TASKS(tasks) {…}` provides one. Functions in other source files may take it by reference
/// and add more tasks.
class task_set {
 public:
  explicit task_set(const leveret_host* host) noexcept : host_(host) {}
  task_set(const task_set&) = delete;
  task_set& operator=(const task_set&) = delete;

  /// Adds a task. `handler` is a function, a lambda or a function object, and is copied or moved. All threads of the
  /// worker may call it at the same time. leveret/kinds.hpp lists the types of parameters. The first one may be
  /// `leveret::context&`. A std::string_view or leveret::json is valid until the handler returns. `said` names all
  /// arguments or none: `arg("id"), arg("value") = 3`. Throws std::invalid_argument for two equal names, or a default
  /// that is out of range.
  template <class F, class... Said>
  task_options add(std::string name, F&& handler, Said&&... said) {
    using type = std::decay_t<F>;
    auto added = std::make_unique<detail::pending_task>(std::move(name));
    hold<type, type>(*added, std::forward<F>(handler), said...);
    added->abi.call = &detail::call_shared<type>;
    return keep(std::move(added));
  }

  /// Adds a task with one handler for each thread. Each pool thread calls `factory` at its first job of this task
  /// (several threads may do so at the same time). It then uses and destroys the result alone. The factory's return
  /// type describes the task, so it is not called for that. If the factory throws, the attempt fails.
  template <class Factory, class... Said>
  task_options add_per_thread(std::string name, Factory&& factory, Said&&... said) {
    using type = std::decay_t<Factory>;
    static_assert(std::is_invocable_v<type&>,
                  "leveret: add_per_thread takes a function that makes the handler: [] { return model(\"file\"); }");
    using handler = std::decay_t<std::invoke_result_t<type&>>;
    using per_thread = detail::thread_task<type, handler>;
    auto added = std::make_unique<detail::pending_task>(std::move(name));
    hold<handler, type>(*added, std::forward<Factory>(factory), said...);
    added->abi.per_thread = 1;
    added->abi.make = &per_thread::make;
    added->abi.call = &per_thread::call;
    added->abi.destroy_self = &per_thread::destroy;
    return keep(std::move(added));
  }

  /// Adds a batch task: each job has one argument, and `handler` gets those of many jobs as a std::vector. It returns a
  /// std::vector with a result or an `or_error` for each, or nothing. If it throws, each job has failed once, and one
  /// that would be dead runs once more alone. `said` may name the argument. The key or the cost of a limit may also be
  /// a field of the argument. Throws std::invalid_argument as `add`, or if the worker is too old for batch tasks.
  template <class F, class... Said>
  task_options add_batch(std::string name, const batch& calls, F&& handler, Said&&... said) {
    if (!LEVERET_HOST_HAS(host_, add_batch_task)) {
      throw std::invalid_argument("task \"" + name +
                                  "\" is a batch task, and this worker is too old to run one; upgrade Leveret");
    }
    using type = std::decay_t<F>;
    using state = detail::task_state<type>;
    using signature = detail::signature_of<type>;
    using takes = detail::parameters<typename detail::batch_argument<typename signature::takes>::type>;
    auto added = std::make_unique<detail::pending_task>(std::move(name));
    auto* made = new state(host_, detail::describe(added->name, takes(), said...), std::forward<F>(handler));
    added->hold(made, *made, &state::destroy,
                &detail::type_name<typename detail::batch_result<typename signature::result>::type>);
    made->parameters.allow_fields();
    added->signature.insert(added->signature.size() - 1, calls.describe_json(added->name, *made));
    added->add = &leveret_host::add_batch_task;
    added->abi.call = [](void* self, leveret_call* call) {
      auto& task = *static_cast<state*>(self);
      return detail::run_batch(task, call, task.callable);
    };
    return keep(std::move(added));
  }

  /// Calls `enter` once in each process that runs handlers, before it takes jobs and the worker is ready: to load a
  /// model or open connections. What it returns is destroyed after the last handler. If it throws, the worker does not
  /// start. Several are entered in order, and end in reverse. Throws std::invalid_argument if the worker is too old.
  template <class F>
  void lifespan(F&& enter) {
    static_assert(std::is_invocable_v<std::decay_t<F>&>, "leveret: lifespan takes a function without parameters");
    detail::require_lifespans(host_, "a lifespan");
    lifespans_.push_back(std::make_unique<detail::lifespan_of<std::decay_t<F>>>(std::forward<F>(enter)));
  }

  /// Passes all tasks to the worker. Throws std::invalid_argument for one that is refused.
  void register_with(leveret_registry* registry) {
    for (const std::unique_ptr<detail::pending_task>& each : tasks_) {
      detail::pending_task& task = *each;
      task.abi.name = {task.name.data(), task.name.size()};
      task.abi.queue = {task.queue.data(), task.queue.size()};
      if (!task.limits.empty()) task.signature.insert(task.signature.size() - 1, ",\"limits\":[" + task.limits + ']');
      task.signature.insert(task.signature.size() - 1, task.backoff + task.memory_limit);
      task.abi.signature = {task.signature.data(), task.signature.size()};
      if (const char* why = (host_->*task.add)(registry, &task.abi)) throw std::invalid_argument(why);
      task.abi.destroy_state = nullptr;  // the worker will destroy it
    }
    for (std::unique_ptr<detail::lifespan>& each : lifespans_) {
      const leveret_lifespan given{each.release(), &detail::lifespan::enter, &detail::lifespan::destroy};
      host_->add_lifespan(registry, &given);
    }
  }

 private:
  template <class Handler, class Callable, class C, class... Said>
  void hold(detail::pending_task& task, C&& callable, const Said&... said) {
    using signature = detail::signature_of<Handler>;
    using state = detail::task_state<Callable>;
    auto* made =
        new state(host_, detail::describe(task.name, typename signature::takes(), said...), std::forward<C>(callable));
    task.hold(made, *made, &state::destroy, &detail::type_name<typename signature::result>);
  }
  task_options keep(std::unique_ptr<detail::pending_task> task) {
    return task_options(*tasks_.emplace_back(std::move(task)));
  }

  const leveret_host* host_;
  std::vector<std::unique_ptr<detail::pending_task>> tasks_;  // task_options has their addresses
  std::vector<std::unique_ptr<detail::lifespan>> lifespans_;
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
