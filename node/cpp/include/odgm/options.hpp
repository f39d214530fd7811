// The options of a connection.
#pragma once

#include "wait.hpp"

namespace odgm {

struct GridOptions {
    /// The `cluster.root` of the nodes.
    std::string root = "odgm";
    /// Limit of each request, including its retries. A write is retried for at most 45 s by default.
    Duration timeout = std::chrono::seconds(10);
    /// Limit of one attempt. Raise it for large values on slow links.
    Duration attempt_timeout = std::chrono::seconds(3);

    // The others apply only to `Grid::connect`.

    /// How long to wait for a node that is still starting. A rejected login fails sooner.
    Duration wait = std::chrono::seconds(5);
    /// Ends that wait.
    Cancel cancel{};
    std::string user{}, password{};
    /// PEM files: the authorities that signed the certificates of the nodes, the client's certificate, and its key.
    std::string cacert{}, cert{}, key{};
};

}  // namespace odgm
