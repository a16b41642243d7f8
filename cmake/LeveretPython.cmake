# leveret._core, and the plugin that `leveret demo` runs. The install prefix is the Python package's folder.

# scikit-build-core asks for the stable ABI: `wheel.py-api` in pyproject.toml.
find_package(Python 3.15 REQUIRED COMPONENTS Interpreter Development.Module ${SKBUILD_SABI_COMPONENT})
if(NOT nanobind_DIR)
  # scikit-build-core sets nanobind_DIR. With plain CMake, get it from the interpreter.
  execute_process(COMMAND "${Python_EXECUTABLE}" -m nanobind --cmake_dir
    OUTPUT_VARIABLE nanobind_DIR OUTPUT_STRIP_TRAILING_WHITESPACE)
endif()
find_package(nanobind CONFIG REQUIRED)

file(GLOB LEVERET_BINDINGS CONFIGURE_DEPENDS bindings/*.cpp)
leveret_join(LEVERET_BINDINGS)
if(LEVERET_BINDINGS)
  # Neither nanobind's headers nor Python's compile under -Wconversion, so both are treated as system headers.
  nanobind_add_module(_core STABLE_ABI NB_STATIC NOMINSIZE NB_SUPPRESS_WARNINGS ${LEVERET_BINDINGS})
  leveret_has_joined(_core)
  foreach(part nanobind-static nanobind-static-abi3)
    if(TARGET ${part})
      set_target_properties(${part} PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 1000)
    endif()
  endforeach()
  target_include_directories(_core SYSTEM PRIVATE ${Python_INCLUDE_DIRS})
  target_link_libraries(_core PRIVATE leveret_core leveret_warnings)
  # `leveret doctor` shows these: the versions of the core's libraries at build time.
  target_compile_definitions(_core PRIVATE
    LEVERET_BUILT_RABBITMQ="${LEVERET_rabbitmq_VERSION}" LEVERET_BUILT_SQLITE="${LEVERET_sqlite_VERSION}"
    LEVERET_BUILT_OPENSSL="${LEVERET_openssl_libssl_VERSION}" LEVERET_BUILT_SIMDJSON="${LEVERET_simdjson_VERSION}"
    LEVERET_BUILT_HIREDIS="${LEVERET_hiredis_VERSION}")
  # Lets a plugin that links libleveret find the library, wherever the plugin was built.
  set_target_properties(_core PROPERTIES INSTALL_RPATH "$ORIGIN/lib")
  # RPATH, not RUNPATH, which would turn off the interpreter's own RPATH. Then the system's OpenSSL, SQLite, libpq and
  # libstdc++ would take the place of those that conda's Python and its modules need.
  target_link_options(_core PRIVATE LINKER:--disable-new-dtags)
  # bindings/shutdown.cpp says why.
  target_link_options(_core PRIVATE LINKER:--wrap=__cxa_atexit,--wrap=__cxa_thread_atexit)
  install(TARGETS _core LIBRARY DESTINATION .)
endif()

if(EXISTS "${PROJECT_SOURCE_DIR}/examples/quickstart/worker_sim.cpp")
  # Compiled like a user's plugin, with only the public headers. It does not link libleveret, which would bring a second
  # copy of the core into the worker that loads it.
  add_library(leveret_demo MODULE examples/quickstart/worker_sim.cpp)
  target_include_directories(leveret_demo PRIVATE include)
  target_link_libraries(leveret_demo PRIVATE leveret_warnings)
  target_compile_options(leveret_demo PRIVATE -falign-loops=32)  # as `leveret build` does
  set_target_properties(leveret_demo PROPERTIES PREFIX "" OUTPUT_NAME demo)
  install(TARGETS leveret_demo LIBRARY DESTINATION plugins)
endif()
