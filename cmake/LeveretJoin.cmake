# Compiles the sources of a directory as one file, which takes a third of the time. So these sources cannot define the
# same name in `namespace {}`. CMake's own UNITY_BUILD is not used: it compiles the files in a random order, and writes
# absolute paths into them, so that ccache finds nothing from another checkout.

# The folders that take longest. Ninja starts with them, so that no core has to wait for a long one at the end.
set(LEVERET_LONG_FOLDERS src/transports/rabbitmq src/transports/sqlite src/transports/postgresql src/entry src/pools
  src/worker src/codec src/settling
  tests/cpp/transports tests/cpp/worker tests/cpp/handlers tests/cpp/sending tests/cpp/pools)
# Compiled with -O1, which takes half the time. This code runs at most once per message or single send.
set(LEVERET_COLD_FOLDERS bindings src/entry src/jobs src/net src/transports src/transports/memory src/transports/rabbitmq
  src/transports/postgresql src/transports/sqlite src/transports/stores)
# Compiled with -O2. The remaining folders get -O3: with -O2 there, a job takes 2% more instructions.
set(LEVERET_WARM_FOLDERS src/base src/gates src/message src/sending src/worker)
# Compiled without optimization. It runs once, and CLI11's templates are slow to optimize.
set(LEVERET_STARTUP_SOURCES src/entry/worker_main.cpp)
# These run for each job, and are compiled separately from the rest of their directory. GCC stops inlining once a file
# has grown by a certain percentage. In a whole directory, other code uses up that budget, and `send_many` takes 25%
# longer.
set(LEVERET_HOT_SOURCES bindings/arguments.cpp bindings/contexts.cpp bindings/encode.cpp bindings/handlers.cpp
  bindings/send_many.cpp bindings/signature.cpp src/handlers/attempt.cpp src/settling/ended_jobs.cpp)

# Replaces the sources in a list by files that include up to LEVERET_UNITY of them, by paths relative to the checkout.
# Also divides them into <list>_O0 to <list>_O3, by their level of optimization in a release.
function(leveret_join list)
  if(LEVERET_UNITY LESS 2)
    set(${list}_O3 ${${list}} PARENT_SCOPE)
    return()
  endif()
  set(folders ${LEVERET_LONG_FOLDERS})
  foreach(source IN LISTS ${list})
    file(RELATIVE_PATH path "${PROJECT_SOURCE_DIR}" "${source}")
    get_filename_component(folder "${path}" DIRECTORY)
    string(REGEX REPLACE "^(src/transports/[^/]+|src/worker)/.*" "\\1" folder "${folder}")  # with its subfolders
    string(REGEX REPLACE "/(with_store|linux)$" "" folder "${folder}")  # too small to be compiled alone
    if(path IN_LIST LEVERET_HOT_SOURCES)
      string(APPEND folder "/hot")
    elseif(path IN_LIST LEVERET_STARTUP_SOURCES)
      string(APPEND folder "/startup")
    endif()
    list(APPEND folders "${folder}")
    list(APPEND "in_${folder}" "#include \"${path}\"\n")
  endforeach()
  list(REMOVE_DUPLICATES folders)
  set(joined)
  foreach(folder IN LISTS folders)
    set(part 0)
    while(in_${folder})
      list(SUBLIST in_${folder} 0 ${LEVERET_UNITY} lines)
      list(REMOVE_ITEM in_${folder} ${lines})
      list(JOIN lines "" text)
      set(file "${PROJECT_BINARY_DIR}/joined/${list}/${folder}_${part}.cpp")
      file(CONFIGURE OUTPUT "${file}" CONTENT "${text}" @ONLY)
      set(level O3)
      if(folder MATCHES "/startup$")
        set(level O0)
      elseif(folder IN_LIST LEVERET_COLD_FOLDERS)
        set(level O1)
      elseif(folder IN_LIST LEVERET_WARM_FOLDERS)
        set(level O2)
      endif()
      list(APPEND ${list}_${level} "${file}")
      set(${list}_${level} ${${list}_${level}} PARENT_SCOPE)
      if(NOT level STREQUAL "O3")
        set_source_files_properties("${file}" PROPERTIES COMPILE_OPTIONS $<$<CONFIG:Release>:-${level}>)
      elseif(folder MATCHES "/hot$|^src/codec$" AND CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
        set_source_files_properties("${file}" PROPERTIES COMPILE_OPTIONS --param=inline-unit-growth=150)
      endif()
      list(APPEND joined "${file}")
      math(EXPR part "${part} + 1")
    endwhile()
  endforeach()
  set(${list} ${joined} PARENT_SCOPE)
endfunction()

# Precompiles the standard headers for the core's sources of one level. Only with GCC: Clang's precompiled headers contain
# timestamps, so ccache cannot share them between builds.
function(leveret_precompile level)
  if(LEVERET_SOURCES_${level} AND CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
    target_compile_options(leveret_${level} PRIVATE $<$<CONFIG:Release>:-${level}>)
    target_precompile_headers(leveret_${level} PRIVATE <algorithm> <array> <atomic> <charconv> <chrono> <cmath>
      <condition_variable> <deque> <functional> <future> <map> <memory> <mutex> <optional> <random> <set>
      <sstream> <string> <thread> <unordered_map> <unordered_set> <vector>)
  endif()
endfunction()

# Gives a target the options that it needs for joined sources.
function(leveret_has_joined target)
  if(LEVERET_UNITY GREATER 1)
    target_include_directories(${target} PRIVATE "${PROJECT_SOURCE_DIR}")
    target_compile_options(${target} PRIVATE -Wno-subobject-linkage)  # each source is still included only once
  endif()
endfunction()
