#include <cstdio>
#include <string>

std::string submit(int n);

int main() { return std::puts(submit(7).c_str()) < 0 ? 1 : 0; }
