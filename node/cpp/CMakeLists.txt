cmake_minimum_required(VERSION 3.16)
project(odgm VERSION 0.5.0 DESCRIPTION "The C++ client of odgm" LANGUAGES CXX)

include(CMakePackageConfigHelpers)
include(GNUInstallDirs)

# A project that adds this directory may build the dependencies itself.
if(NOT TARGET zenohc::lib)
  find_package(zenohc 1 REQUIRED)
endif()
if(NOT TARGET nlohmann_json::nlohmann_json)
  find_package(nlohmann_json 3.10 REQUIRED)
endif()
find_package(Threads REQUIRED)

add_library(odgm INTERFACE)
add_library(odgm::odgm ALIAS odgm)
target_compile_features(odgm INTERFACE cxx_std_17)
target_include_directories(odgm INTERFACE
  $<BUILD_INTERFACE:${PROJECT_SOURCE_DIR}/include> $<INSTALL_INTERFACE:${CMAKE_INSTALL_INCLUDEDIR}>)
target_link_libraries(odgm INTERFACE
  "$<BUILD_INTERFACE:zenohc::lib;nlohmann_json::nlohmann_json>" Threads::Threads)

set(package_dir ${CMAKE_INSTALL_DATADIR}/cmake/odgm)
write_basic_package_version_file(odgmConfigVersion.cmake COMPATIBILITY SameMajorVersion ARCH_INDEPENDENT)
install(TARGETS odgm EXPORT odgmTargets)
install(EXPORT odgmTargets NAMESPACE odgm:: DESTINATION ${package_dir})
install(FILES odgmConfig.cmake ${PROJECT_BINARY_DIR}/odgmConfigVersion.cmake DESTINATION ${package_dir})
install(DIRECTORY include/ TYPE INCLUDE)
install(FILES LICENSE DESTINATION ${CMAKE_INSTALL_DATADIR}/doc/odgm)
