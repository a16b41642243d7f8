# The part of the C++ tests that CI runs under AddressSanitizer. Only the core is compiled again, without optimization:
# the tests are the objects of the release build. The preset `asan` has all tests, and takes several times as long.

file(GLOB_RECURSE LEVERET_CHECKED_SOURCES CONFIGURE_DEPENDS src/*.cpp)
list(FILTER LEVERET_CHECKED_SOURCES EXCLUDE REGEX "/base/faults.cpp$")
leveret_join(LEVERET_CHECKED_SOURCES)
set_source_files_properties(${LEVERET_CHECKED_SOURCES} PROPERTIES COMPILE_OPTIONS "")
add_library(leveret_checked OBJECT EXCLUDE_FROM_ALL ${LEVERET_CHECKED_SOURCES})
target_include_directories(leveret_checked PRIVATE src include)
target_link_libraries(leveret_checked PRIVATE
  leveret::simdjson leveret::sqlite leveret::rabbitmq leveret::hiredis leveret::openssl leveret::cli11)
target_compile_options(leveret_checked PRIVATE
  -O0 -g1 -fsanitize=address $<$<CXX_COMPILER_ID:GNU>:--param=asan-instrumentation-with-call-threshold=0>)
leveret_has_joined(leveret_checked)

add_custom_target(leveret_memory_tests)
add_dependencies(leveret_memory_tests leveret_quick_tests)
foreach(program core_tests conformance_test)
  # The core comes first, because the linker keeps the first copy of each inline function.
  add_executable(checked_${program} EXCLUDE_FROM_ALL $<TARGET_OBJECTS:leveret_checked>)
  target_link_libraries(checked_${program} PRIVATE
    "$<FILTER:$<TARGET_OBJECTS:${program}>,EXCLUDE,cmake_pch>" leveret_test_helpers leveret_test_main)
  target_link_options(checked_${program} PRIVATE -fsanitize=address)
  add_dependencies(checked_${program} ${program})
  add_dependencies(leveret_memory_tests checked_${program})
endforeach()

function(leveret_memory_test name program)
  add_test(NAME checked_${name} COMMAND checked_${program} ${ARGN})
  set_tests_properties(checked_${name} PROPERTIES TIMEOUT 1200 LABELS memory ENVIRONMENT LEVERET_TEST_REPORT=${name})
endfunction()

# Transports, senders and workers have the callbacks that may outlive their objects, and the others read outside input.
leveret_memory_test(conformance_test conformance_test --gtest_filter=-*/postgresql)
leveret_memory_test(conformance_postgresql conformance_test --gtest_filter=*/postgresql)
foreach(source IN LISTS LEVERET_TEST_SOURCES)
  file(RELATIVE_PATH path "${PROJECT_SOURCE_DIR}/tests" "${source}")
  file(STRINGS "${source}" own_main REGEX "^int main\\(")
  if(path MATCHES "^cpp/(codec|handlers|net|sending|settling|worker)/" AND NOT path MATCHES "${LEVERET_LONG_TESTS}" AND NOT own_main)
    get_filename_component(name "${source}" NAME_WE)
    leveret_memory_test(${name} core_tests ${name})
  endif()
endforeach()
