// Sends jobs, waits for a line on standard input, and reads all results in one loop, like read.py. Prints how long that
// took, and the sum of the results.
#include <chrono>
#include <iostream>
#include <leveret/producer.hpp>
#include <string>
#include <tuple>
#include <vector>

int main(int /*argc*/, char** argv) {
  const leveret::producer producer;
  std::vector<std::tuple<long, long>> rows;
  for (long n = 0; n < std::stol(argv[1]); ++n) rows.emplace_back(n, n);
  const leveret::jobs<long> jobs = producer.send_many<long>("work", rows);
  std::cout << "sent" << std::endl;
  std::string go;
  std::getline(std::cin, go);
  const auto begin = std::chrono::steady_clock::now();
  long sum = 0;
  for (const long each : jobs.results(std::chrono::minutes(10))) sum += each;
  std::cout << std::chrono::duration<double>(std::chrono::steady_clock::now() - begin).count() << ' ' << sum
            << std::endl;
}
