# Finds the system libraries and defines each as leveret::<name>. If one is missing or too old, the configure step fails
# and names the version and this system's package. scripts/build_backend.py checks the same before CMake runs.

# Stops with the package for this system. A last argument is the installed version, which is too old.
function(leveret_missing library for_apt for_apk for_dnf)
  find_program(leveret_manager NAMES apt-get apk dnf NAMES_PER_DIR NO_CACHE)
  set(package ${for_apt})
  set(how "apt-get install ${package}")
  if(leveret_manager MATCHES "apk$")
    set(package ${for_apk})
    set(how "apk add ${package}")
  elseif(leveret_manager MATCHES "dnf$")
    set(package ${for_dnf})
    set(how "dnf install ${package}")
  elseif(NOT leveret_manager)
    set(how "Debian's name for it")
  endif()
  if(ARGN)
    message(FATAL_ERROR "leveret needs ${library}, but ${package} has version ${ARGN}: use a newer system "
      "(see docs/production/systems.md), or build a newer version and add it to PKG_CONFIG_PATH")
  endif()
  message(FATAL_ERROR "leveret needs ${library}: install ${package} (${how})")
endfunction()

find_package(Threads REQUIRED)
find_package(PkgConfig QUIET)
if(NOT PKG_CONFIG_FOUND)
  leveret_missing(pkg-config pkg-config pkgconf pkgconf-pkg-config)
endif()

# The last arguments are the packages for apt-get, apk and dnf.
function(leveret_need name modules oldest)
  list(TRANSFORM modules APPEND ">=${oldest}" OUTPUT_VARIABLE wanted)
  pkg_check_modules(LEVERET_${name} QUIET IMPORTED_TARGET GLOBAL ${wanted})
  if(NOT LEVERET_${name}_FOUND)
    list(GET modules 0 module)
    pkg_check_modules(LEVERET_OLD QUIET "${module}<${oldest}")
    unset(LEVERET_OLD_FOUND CACHE)  # so that the next run looks again
    leveret_missing("${module} ${oldest} or newer" ${ARGN} ${LEVERET_OLD_VERSION})
  endif()
  add_library(leveret::${name} ALIAS PkgConfig::LEVERET_${name})
endfunction()

leveret_need(rabbitmq librabbitmq 0.11 librabbitmq-dev rabbitmq-c-dev librabbitmq-devel)
leveret_need(hiredis hiredis 0.14 libhiredis-dev hiredis-dev hiredis-devel)
leveret_need(simdjson simdjson 3 libsimdjson-dev simdjson-dev simdjson-devel)
leveret_need(sqlite sqlite3 3.40 libsqlite3-dev sqlite-dev sqlite-devel)
leveret_need(openssl "libssl;libcrypto" 3 libssl-dev openssl-dev openssl-devel)

# CLI11 is header-only. Search for the header, because Debian's CMake package for it moved between releases.
find_path(LEVERET_CLI11_INCLUDE CLI/CLI.hpp)
if(NOT LEVERET_CLI11_INCLUDE)
  leveret_missing(CLI11 libcli11-dev cli11-dev cli11-devel)
endif()
add_library(leveret_cli11 INTERFACE)
add_library(leveret::cli11 ALIAS leveret_cli11)
if(NOT LEVERET_CLI11_INCLUDE STREQUAL "/usr/include")
  target_include_directories(leveret_cli11 SYSTEM INTERFACE "$<BUILD_INTERFACE:${LEVERET_CLI11_INCLUDE}>")
endif()
