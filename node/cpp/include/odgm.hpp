// The C++17 client of odgm. Include only this header, and start with `odgm::Grid`. See docs/build/cpp.md.
// Names in `odgm::detail`, and the files in `odgm/`, may change in any version.
#pragma once

#include "odgm/grid.hpp"
