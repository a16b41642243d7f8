// CMake requires a source file even for a shared library that only wraps a static one.
