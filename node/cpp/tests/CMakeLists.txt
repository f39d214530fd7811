# A separate project, which finds odgm as users do. .ci/cpp.sh builds it.
cmake_minimum_required(VERSION 3.20)
project(odgm_tests LANGUAGES CXX)
find_package(odgm REQUIRED)
# It can be found twice, and needs no package of a dependency whose target exists.
set(CMAKE_DISABLE_FIND_PACKAGE_zenohc ON)
set(CMAKE_DISABLE_FIND_PACKAGE_nlohmann_json ON)
find_package(odgm REQUIRED)

set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_CXX_STANDARD 17)
# Reports the warnings in the headers of odgm, but not those in its dependencies.
set(CMAKE_NO_SYSTEM_FROM_IMPORTED ON)
include_directories(SYSTEM
  $<TARGET_PROPERTY:zenohc::lib,INTERFACE_INCLUDE_DIRECTORIES>
  $<TARGET_PROPERTY:nlohmann_json::nlohmann_json,INTERFACE_INCLUDE_DIRECTORIES>)
add_compile_options(-O0 -Wall -Wextra -Wpedantic -Wconversion -Wsign-conversion -Wshadow -Wold-style-cast -Werror)

foreach(sanitizer address thread)
  add_executable(${sanitizer} driver.cpp)
  target_link_libraries(${sanitizer} PRIVATE odgm::odgm)
  target_compile_options(${sanitizer} PRIVATE -fsanitize=${sanitizer})
  target_link_options(${sanitizer} PRIVATE -fsanitize=${sanitizer})
endforeach()
target_compile_definitions(address PRIVATE _GLIBCXX_ASSERTIONS)
add_executable(worker worker.cpp)
target_link_libraries(worker PRIVATE odgm::odgm)
# clang-tidy checks a file once for each exported command.
set_target_properties(thread worker PROPERTIES EXPORT_COMPILE_COMMANDS ON)
