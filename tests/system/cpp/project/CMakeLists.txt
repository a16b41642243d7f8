# A code base with libraries and plugins of its own.
cmake_minimum_required(VERSION 3.20)
project(teams LANGUAGES CXX)
find_package(leveret REQUIRED)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)

# Programs whose jobs are sent by a library.
foreach(kind static shared)
  string(TOUPPER ${kind} type)
  add_library(send_${kind} ${type} send.cpp)
  target_link_libraries(send_${kind} PRIVATE leveret::leveret)
  add_executable(with_${kind} main.cpp)
  target_link_libraries(with_${kind} PRIVATE send_${kind})
endforeach()

# Plugins of two teams, each with its own version of a header.
foreach(team old new)
  add_library(${team} MODULE level.cpp)
  target_include_directories(${team} PRIVATE ${team})
  target_compile_definitions(${team} PRIVATE TASK="level_${team}")
  target_link_libraries(${team} PRIVATE leveret::leveret)
endforeach()

# A plugin whose tasks are in a static library.
add_library(twice STATIC twice.cpp)
target_link_libraries(twice PUBLIC leveret::leveret)
add_library(from_static MODULE empty.cpp)
target_link_libraries(from_static PRIVATE twice)
