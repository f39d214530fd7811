include(CMakeFindDependencyMacro)
# The project may build the dependencies itself.
if(NOT TARGET zenohc::lib)
  find_dependency(zenohc 1)
endif()
if(NOT TARGET nlohmann_json::nlohmann_json)
  find_dependency(nlohmann_json 3.10)
endif()
find_dependency(Threads)

if(NOT TARGET odgm::odgm)
  include("${CMAKE_CURRENT_LIST_DIR}/odgmTargets.cmake")
  # zenohc::lib is an alias, which an export would replace with a private name of zenoh-c.
  target_link_libraries(odgm::odgm INTERFACE zenohc::lib nlohmann_json::nlohmann_json)
endif()
