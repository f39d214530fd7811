// A forked process inherits the objects of the client without their threads, so it must neither use nor destroy them.
#pragma once

#ifndef _WIN32
#include <unistd.h>
#endif

#include "error.hpp"

namespace odgm::detail {

/// Returns whether this process was forked after the first call.
inline bool is_forked() noexcept {
#ifdef _WIN32
    return false;
#else
    static const auto first = getpid();
    return getpid() != first;
#endif
}

inline void check_not_forked() {
    if (!is_forked()) return;
    throw Error({"FORKED", "zenoh does not work in a child of a process that has used it: connect after the fork"});
}

struct DeleteUnlessForked {
    template <class Type>
    void operator()(Type* object) const noexcept {
        if (!is_forked()) delete object;
    }
};

/// Owns an object that only the process that created it destroys.
template <class Type>
using ProcessOwned = std::unique_ptr<Type, DeleteUnlessForked>;

}  // namespace odgm::detail
