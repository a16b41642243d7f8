cmake_minimum_required(VERSION 3.25)

# The version is defined only in the public header. CMake, the wheel and C++ users all read it from there.
file(STRINGS include/leveret/version.hpp LEVERET_VERSION_LINE REGEX "^#define LEVERET_VERSION \"")
string(REGEX REPLACE ".*\"([0-9.]+)\".*" "\\1" LEVERET_VERSION "${LEVERET_VERSION_LINE}")
project(leveret VERSION ${LEVERET_VERSION} LANGUAGES C CXX
  DESCRIPTION "Distributed task execution: Python publishes jobs, C++17 workers execute them")

list(APPEND CMAKE_MODULE_PATH "${CMAKE_CURRENT_SOURCE_DIR}/cmake")
include(GNUInstallDirs)
include(LeveretDependencies)

option(LEVERET_TESTS "Build the C++ tests" OFF)
# Off for users, because a newer compiler has new warnings. CI sets the environment variable of the same name. It reaches
# all builds, which need the same options to share ccache's entries.
option(LEVERET_WERROR "Treat warnings as errors" OFF)
if("$ENV{LEVERET_WERROR}")
  set(LEVERET_WERROR ON)
endif()
option(LEVERET_MEMORY_TESTS "Add the target leveret_memory_tests: some of the tests under AddressSanitizer" OFF)
option(LEVERET_PYTHON "Build the Python extension module (scikit-build-core turns it on)" OFF)
# Compiling a directory's sources as one file takes a third of the time. Use a smaller number for development, because
# an edit recompiles the whole group.
set(LEVERET_UNITY 1000 CACHE STRING "How many sources of a folder to compile as one; 1 for each alone")
include(LeveretJoin)
set(LEVERET_SANITIZE "" CACHE STRING "Sanitizers for everything built here, as -fsanitize= takes them")

set(CMAKE_CXX_STANDARD 17)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
set(CMAKE_CXX_VISIBILITY_PRESET hidden)
set(CMAKE_C_VISIBILITY_PRESET hidden)
set(CMAKE_VISIBILITY_INLINES_HIDDEN ON)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()
find_program(LEVERET_CCACHE ccache)
if(LEVERET_CCACHE AND NOT DEFINED CMAKE_CXX_COMPILER_LAUNCHER)
  # The core is compiled twice with the same options, for the package and for the tests. ccache makes the second build
  # free. BASEDIR shares the cache between directories. DEPEND uses the compiler's list of headers, so that nothing is
  # preprocessed twice. SLOPPINESS also caches files that use precompiled headers.
  set(CMAKE_CXX_COMPILER_LAUNCHER "${CMAKE_COMMAND}" -E env "CCACHE_BASEDIR=${PROJECT_SOURCE_DIR}" CCACHE_DEPEND=1
    CCACHE_SLOPPINESS=pch_defines,time_macros "${LEVERET_CCACHE}")
endif()
add_compile_options($<$<CONFIG:Release>:-fno-plt>)  # saves a jump in each call of Python's or C's library
string(REPLACE "," ";" LEVERET_SANITIZERS "${LEVERET_SANITIZE}")
if(LEVERET_SANITIZE)
  add_compile_options(-fsanitize=${LEVERET_SANITIZE} -fno-sanitize-recover=all -fno-omit-frame-pointer)
  add_link_options(-fsanitize=${LEVERET_SANITIZE})
endif()

add_library(leveret_warnings INTERFACE)
target_compile_options(leveret_warnings INTERFACE -Wall -Wextra -Wconversion $<$<BOOL:${LEVERET_WERROR}>:-Werror>)

# The core is everything except the user interfaces. This static library is linked into the extension module, the shared
# library and the tests.
file(GLOB_RECURSE LEVERET_SOURCES CONFIGURE_DEPENDS src/*.cpp)
# Only test builds enable the fault points, where tests stop or kill the process. Their source is compiled separately, so
# that the rest is identical in both builds and ccache can share it.
file(GLOB LEVERET_FAULTS_SOURCE src/base/faults.cpp)
list(REMOVE_ITEM LEVERET_SOURCES "" ${LEVERET_FAULTS_SOURCE})
leveret_join(LEVERET_FAULTS_SOURCE)
leveret_join(LEVERET_SOURCES)
if(LEVERET_TESTS)
  set_property(SOURCE ${LEVERET_FAULTS_SOURCE} PROPERTY COMPILE_DEFINITIONS LEVERET_FAULT_POINTS)
endif()
if(LEVERET_PYTHON)
  include(LeveretPython)  # first, because Ninja builds in this order and the bindings take long
endif()
# One target for each level of optimization, because precompiled headers are made for one level.
foreach(level O1 O2 O3 O0)
  add_library(leveret_${level} OBJECT cmake/empty.cpp ${LEVERET_SOURCES_${level}})
endforeach()
leveret_precompile(O1)
leveret_precompile(O2)
# The fastest code comes first, because the linker keeps the first copy of each inline function.
add_library(leveret_core STATIC $<TARGET_OBJECTS:leveret_O3> $<TARGET_OBJECTS:leveret_O2> $<TARGET_OBJECTS:leveret_O1>
  $<TARGET_OBJECTS:leveret_O0> ${LEVERET_FAULTS_SOURCE})
foreach(part leveret_O0 leveret_O1 leveret_O2 leveret_O3 leveret_core)
  target_include_directories(${part} PUBLIC src include)
  target_link_libraries(${part}
    PUBLIC Threads::Threads ${CMAKE_DL_LIBS}
    PRIVATE $<BUILD_INTERFACE:leveret_warnings> leveret::simdjson leveret::sqlite leveret::rabbitmq leveret::hiredis
            leveret::openssl leveret::cli11)
  leveret_has_joined(${part})
endforeach()

include(LeveretLibrary)

if(LEVERET_TESTS)
  enable_testing()
  include(LeveretTests)
  include(LeveretContract)
  if(LEVERET_MEMORY_TESTS)
    include(LeveretMemoryTests)
  endif()
endif()
