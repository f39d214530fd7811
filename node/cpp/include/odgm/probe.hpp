// The queries that test a node. They change nothing, and need no permission beyond that of the request.
#pragma once

#include "attempt.hpp"

namespace odgm::detail {

/// Returns what all keys with the same server have in common: the plane, the collection and the partition.
inline std::vector<std::string> subject_of(const std::string& root, const std::string& key) {
    auto chunks = split(key.substr(root.size() + 1), '/');
    chunks.resize(chunks.front().front() == '@' ? 3 : 2);
    return chunks;
}

/// Tests whether the node reaches the server of `key`.
inline Attempt probe(const Session& session, const std::string& root, const std::string& key) {
    const auto chunks = split(key.substr(root.size() + 1), '/');
    Request request{{}, {std::nullopt, "", Z_PRIORITY_INTERACTIVE_HIGH, Z_CONGESTION_CONTROL_DROP}};
    if (chunks.front() == "@cmd" && chunks.size() == 3) {
        request.parameters["op"] = "txn";
        request.body.value = Value("{}");
    } else if (chunks.front() == "@cmd") {
        request.parameters = {{"op", "touch"}, {"ttl", "1s"}, {"if_revision", std::to_string(UINT64_MAX)}};
    }
    // No collection has this incarnation. A replica compares it after checking that it serves, and before any work.
    if (chunks.front() != "@meta") request.parameters["incarnation"] = std::string(32, '0');
    return {session, key, request, check_timeout};
}

/// Detects that a node replies on a second connection much sooner than on the current one. Probes then wait behind a
/// large transfer, which a move would only start again.
class Congestion {
public:
    bool poll(const Session& current, const Session& second, const std::string& root) {
        if (now() < echo_sent_ + probe_interval / 2) return false;
        if (!ping_ || ping_->poll()) {
            ping_ = ping(current, root);
            echoes_ = 0;
        } else if (!echo_->poll()) {
            return false;
        } else if (++echoes_ == 2) {
            return true;
        }
        echo_ = ping(second, root);
        echo_sent_ = now();
        return false;
    }

private:
    /// Makes a round trip to the connected node, behind all other traffic. Nothing serves this key.
    static Attempt ping(const Session& session, const std::string& root) {
        const Request request{{}, {std::nullopt, "", Z_PRIORITY_BACKGROUND, Z_CONGESTION_CONTROL_DROP}};
        return {session, root + "/@ping", request, check_timeout};
    }

    std::optional<Attempt> ping_, echo_;
    Instant echo_sent_{};
    int echoes_ = 0;
};

}  // namespace odgm::detail
