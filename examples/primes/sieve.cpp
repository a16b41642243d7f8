// Finds the primes of one range, for primes.py.
#include <algorithm>
#include <cstddef>
#include <leveret/worker.hpp>
#include <tuple>
#include <vector>

using leveret::arg;

// `first` and `last` are 0 in a range without primes.
struct found {
  std::size_t count = 0;
  std::size_t first = 0;
  std::size_t last = 0;
  std::size_t gap = 0;
};
template <>
struct leveret::fields<found> {
  static constexpr auto list =
      std::make_tuple(leveret::field("count", &found::count), leveret::field("first", &found::first),
                      leveret::field("last", &found::last), leveret::field("gap", &found::gap));
};

found sieve(std::size_t start, std::size_t stop) {
  std::vector<bool> divisible(stop - start);
  for (std::size_t factor = 2; factor * factor < stop; factor += factor == 2 ? 1 : 2) {
    for (std::size_t n = std::max(factor, (start + factor - 1) / factor) * factor; n < stop; n += factor) {
      divisible[n - start] = true;
    }
  }
  found primes;
  for (std::size_t n = std::max<std::size_t>(start, 2); n < stop; ++n) {
    if (divisible[n - start]) continue;
    if (primes.count++ == 0) primes.first = primes.last = n;
    primes.gap = std::max(primes.gap, n - primes.last);
    primes.last = n;
  }
  return primes;
}

LEVERET_TASKS(tasks) { tasks.add("sieve", sieve, arg("start"), arg("stop")); }
