// CMake wants a source for a plugin that is made of a library.
