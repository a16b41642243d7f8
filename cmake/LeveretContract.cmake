# Defines `codec_verdicts` and its test, which checks that the C++ and Python codecs agree; the C++ codec's benchmark;
# and the fuzz targets. The fuzz corpora run as tests. The libFuzzer programs and the benchmark are built only on
# request.

add_executable(codec_verdicts fuzz/verdicts.cpp)
target_link_libraries(codec_verdicts PRIVATE leveret_core leveret_warnings)
add_dependencies(leveret_quick_tests codec_verdicts)
find_package(Python3 REQUIRED COMPONENTS Interpreter)
add_test(NAME codec_differential
  COMMAND Python3::Interpreter "${PROJECT_SOURCE_DIR}/fuzz/differential.py" --program $<TARGET_FILE:codec_verdicts>
          --seconds 4)
# It always checks all golden vectors, which takes minutes under ThreadSanitizer.
set_tests_properties(codec_differential PROPERTIES TIMEOUT 1200)

add_executable(codec_benchmark EXCLUDE_FROM_ALL benchmarks/codec.cpp)
target_link_libraries(codec_benchmark PRIVATE leveret_core leveret_warnings)

foreach(target IN ITEMS properties rows pages postgresql http)
  add_executable(${target}_corpus fuzz/replay.cpp fuzz/${target}.cpp)
  target_link_libraries(${target}_corpus PRIVATE leveret_core leveret_warnings leveret::rabbitmq)
  target_compile_options(${target}_corpus PRIVATE -O0)
  add_dependencies(leveret_tests ${target}_corpus)
  add_test(NAME ${target}_corpus COMMAND ${target}_corpus "${PROJECT_SOURCE_DIR}/fuzz/corpus/${target}")
  set_tests_properties(${target}_corpus PROPERTIES TIMEOUT 120 LABELS long)
endforeach()

# The fuzzed sources are compiled again with coverage instrumentation. Each target links only the objects it needs.
if(CMAKE_CXX_COMPILER_ID MATCHES "Clang")
  set(LEVERET_FUZZ_OPTIONS -fsanitize=fuzzer,address,undefined -fno-sanitize-recover=all)
  file(GLOB_RECURSE LEVERET_FUZZED_SOURCES CONFIGURE_DEPENDS
    src/base/*.cpp src/codec/*.cpp src/gates/*.cpp src/message/*.cpp src/transports/sqlite/*.cpp)
  list(APPEND LEVERET_FUZZED_SOURCES
    src/transports/rabbitmq/amqp/wire.cpp src/transports/replayed.cpp src/transports/cancelled.cpp
    src/transports/key_holders.cpp src/transports/stored_headers.cpp src/transports/postgresql/client/url.cpp
    src/transports/stored_jobs.cpp src/settling/redelivery.cpp src/net/http_request.cpp)
  add_library(leveret_fuzzed STATIC EXCLUDE_FROM_ALL ${LEVERET_FUZZED_SOURCES})
  target_include_directories(leveret_fuzzed PUBLIC src include)
  target_link_libraries(leveret_fuzzed
    PUBLIC leveret_warnings leveret::simdjson leveret::sqlite leveret::rabbitmq Threads::Threads)
  target_compile_options(leveret_fuzzed PRIVATE -g -O1 -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=all)
  foreach(target IN ITEMS codec:decode properties rows pages postgresql http)
    string(REGEX REPLACE ":.*" "" name "${target}")
    string(REGEX REPLACE ".*:" "" source "${target}")
    add_executable(${name}_fuzzer EXCLUDE_FROM_ALL fuzz/${source}.cpp)
    target_link_libraries(${name}_fuzzer PRIVATE leveret_fuzzed)
    target_compile_options(${name}_fuzzer PRIVATE -g -O1 ${LEVERET_FUZZ_OPTIONS})
    target_link_options(${name}_fuzzer PRIVATE ${LEVERET_FUZZ_OPTIONS})
  endforeach()
endif()
