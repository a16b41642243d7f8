# The C++ tests. ctest runs each tests/cpp/*/*_test.cpp in a process of its own, so that slow fixtures such as a broker
# start once per file. The conformance suite is one more program. All tests share the helpers in tests/cpp/support.
#
# Most of a test's compile time goes into templates of the standard library, which are the same in every file. So the
# tests of a folder are compiled as one file, which takes a third of the time, and linked into `core_tests` or
# `transport_tests`. For that, each file has a namespace of its name. `--target NAME_test` builds one file alone.

find_package(GTest QUIET)
if(NOT GTest_FOUND)
  leveret_missing(GoogleTest libgtest-dev gtest-dev gtest-devel)
endif()

file(GLOB LEVERET_TEST_SOURCES CONFIGURE_DEPENDS tests/cpp/*_test.cpp tests/cpp/*/*_test.cpp)
file(GLOB LEVERET_CONFORMANCE_SOURCES CONFIGURE_DEPENDS tests/conformance/*.cpp)
file(GLOB LEVERET_TEST_HELPERS CONFIGURE_DEPENDS tests/cpp/support/*.cpp)

add_library(leveret_test_base INTERFACE)
target_link_libraries(leveret_test_base INTERFACE leveret_core leveret_warnings GTest::gtest)
target_include_directories(leveret_test_base INTERFACE "${PROJECT_SOURCE_DIR}/tests")
target_compile_definitions(leveret_test_base INTERFACE
  LEVERET_SOURCE_DIR="${PROJECT_SOURCE_DIR}" LEVERET_BINARY_DIR="${PROJECT_BINARY_DIR}")
# Compiling is the main cost of the tests, and their own code need not be fast. So it is built without optimization, and
# without the checks that generate most of UndefinedBehaviorSanitizer's code. The core and the plugins keep these
# checks. AddressSanitizer still checks every access, with calls, which compile faster than inline code.
target_compile_options(leveret_test_base INTERFACE -O0)
if("undefined" IN_LIST LEVERET_SANITIZERS)
  target_compile_options(leveret_test_base INTERFACE -fno-sanitize=null,alignment,pointer-overflow,vptr)
endif()
if("address" IN_LIST LEVERET_SANITIZERS AND CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
  target_compile_options(leveret_test_base INTERFACE --param=asan-instrumentation-with-call-threshold=0)
endif()
leveret_join(LEVERET_CONFORMANCE_SOURCES)
leveret_join(LEVERET_TEST_HELPERS)
add_library(leveret_test_helpers STATIC ${LEVERET_TEST_HELPERS})
target_link_libraries(leveret_test_helpers PUBLIC leveret_test_base)
leveret_has_joined(leveret_test_helpers)
# GoogleTest's headers take half of a test's compile time, so they are precompiled. The helpers use -fPIE instead of
# -fPIC, because the test programs reuse their precompiled headers.
set_target_properties(leveret_test_helpers PROPERTIES POSITION_INDEPENDENT_CODE OFF)
target_compile_options(leveret_test_helpers PRIVATE -fPIE)
target_precompile_headers(leveret_test_helpers PRIVATE
  <gtest/gtest.h> <algorithm> <atomic> <chrono> <condition_variable> <deque> <functional> <map> <memory> <mutex>
  <optional> <string> <string_view> <thread> <unordered_map> <vector>)

# What the tests need: those of `make test`, and all. The others have the label `long`.
add_custom_target(leveret_quick_tests)
add_custom_target(leveret_tests)
add_dependencies(leveret_tests leveret_quick_tests)
# They start servers of their own, break files, or take a minute to compile. The conformance suite checks each transport
# in `make test`.
set(LEVERET_LONG_TESTS "/transports/|/failpoints_test|/start_once_test|/simulation_test")

add_library(leveret_test_main OBJECT tests/cpp/main.cpp)
target_link_libraries(leveret_test_main PRIVATE leveret_test_base)

function(leveret_test_program name)
  add_executable(${name} EXCLUDE_FROM_ALL ${ARGN})
  target_link_libraries(${name} PRIVATE leveret_test_helpers)
  target_precompile_headers(${name} REUSE_FROM leveret_test_helpers)
endfunction()

function(leveret_test name label program)
  if(label STREQUAL "long")
    add_dependencies(leveret_tests ${program})
  else()
    add_dependencies(leveret_quick_tests ${program})
  endif()
  add_test(NAME ${name} COMMAND ${program} ${ARGN})
  set_tests_properties(${name} PROPERTIES TIMEOUT 1200 LABELS ${label} ENVIRONMENT LEVERET_TEST_REPORT=${name})
endfunction()

# The longest tests start first, so that the cores finish at about the same time.
function(leveret_test_is_long cost)
  foreach(name IN LISTS ARGN)
    if(TEST ${name})
      set_tests_properties(${name} PROPERTIES COST ${cost})
    endif()
  endforeach()
endfunction()

set(LEVERET_JOINED_TESTS)
foreach(source IN LISTS LEVERET_TEST_SOURCES)
  get_filename_component(name "${source}" NAME_WE)
  leveret_test_program(${name} "${source}")
  file(STRINGS "${source}" own_main REGEX "^int main\\(")
  if(NOT own_main)
    target_link_libraries(${name} PRIVATE leveret_test_main)
  endif()
  file(RELATIVE_PATH path "${PROJECT_SOURCE_DIR}/tests" "${source}")
  set(label quick)
  if(path MATCHES "${LEVERET_LONG_TESTS}")
    set(label long)
  endif()
  if(own_main OR (name STREQUAL "simulation_test" AND NOT LEVERET_SANITIZE))
    leveret_test(${name} ${label} ${name})
  elseif(path MATCHES "^cpp/transports/")
    list(APPEND LEVERET_JOINED_TESTS "${source}")
    leveret_test(${name} ${label} transport_tests ${name})
  else()
    list(APPEND LEVERET_JOINED_TESTS "${source}")
    leveret_test(${name} ${label} core_tests ${name})
  endif()
endforeach()
leveret_join(LEVERET_JOINED_TESTS)
set(LEVERET_TRANSPORT_TESTS ${LEVERET_JOINED_TESTS})
list(FILTER LEVERET_TRANSPORT_TESTS INCLUDE REGEX "tests/cpp/transports")
list(FILTER LEVERET_JOINED_TESTS EXCLUDE REGEX "tests/cpp/transports")
leveret_test_program(core_tests ${LEVERET_JOINED_TESTS})
leveret_test_program(transport_tests ${LEVERET_TRANSPORT_TESTS})
leveret_test_program(conformance_test ${LEVERET_CONFORMANCE_SOURCES})
foreach(program core_tests transport_tests conformance_test)
  target_link_libraries(${program} PRIVATE leveret_test_main)
  leveret_has_joined(${program})
endforeach()
# In two halves, or it would run alone long after the other tests have ended.
leveret_test(conformance_test quick conformance_test --gtest_filter=-*/postgresql)
leveret_test(conformance_postgresql quick conformance_test --gtest_filter=*/postgresql)

# The simulation runs 10,000 seeds, so -O2 is worth the slower build. Sanitizer builds run fewer seeds. The precompiled
# headers do not work with -O2.
if(NOT LEVERET_SANITIZE)
  set_source_files_properties(tests/cpp/worker/simulation_test.cpp PROPERTIES
    COMPILE_OPTIONS -O2 SKIP_PRECOMPILE_HEADERS ON)
endif()

leveret_test_is_long(90 rabbitmq_test simulation_test)
leveret_test_is_long(60 conformance_test conformance_postgresql rabbitmq_cuts_test failpoints_test)
leveret_test_is_long(30 sqlite_upkeep_test sqlite_power_cut_test sqlite_processes_test sqlite_test)

include("${PROJECT_SOURCE_DIR}/tests/cpp/plugins.cmake" OPTIONAL)
