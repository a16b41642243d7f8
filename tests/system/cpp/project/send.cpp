#include <leveret/producer.hpp>

std::string submit(int n) { return leveret::producer().send("work", n); }
