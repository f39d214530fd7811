// The conditions and other options of writes.
#pragma once

#include "attempt.hpp"

namespace odgm {

/// A write takes at most one of the conditions.
struct WriteOptions {
    /// Throws `CONFLICT` unless the object has this revision, 0 if it does not exist.
    std::optional<std::uint64_t> if_revision{};
    /// Throws `CONFLICT` unless the object has this first revision, 0 if it does not exist.
    std::optional<std::uint64_t> if_created{};
    /// Throws `EXISTS` if the key has a value. Not for `erase` and `touch`.
    bool if_absent = false;
    /// Throws `NOT_FOUND` if the key has no value.
    bool if_present = false;
    /// Throws `COMPACTED` if revisions have restarted since the read that returned this incarnation.
    std::optional<std::string> incarnation{};
    /// For `put` and `merge`.
    std::optional<Duration> ttl{};
    /// For `put`. By default, the encoding follows from the type of the value.
    std::string encoding{}, attachment{};
    /// The request id. By default a random one is used for all retries of the call.
    std::string rid{};
    /// Throws `CONFLICT` unless the object has the claim with this token. The written value is no new job.
    std::optional<std::uint64_t> if_claim{};
};

// Shorthands for options that have only a condition.
inline WriteOptions if_revision(std::uint64_t revision) { return {revision}; }
inline WriteOptions if_created(std::uint64_t revision) { return {std::nullopt, revision}; }
inline WriteOptions if_absent() { return {std::nullopt, std::nullopt, true}; }
inline WriteOptions if_present() { return {std::nullopt, std::nullopt, false, true}; }
inline WriteOptions if_claim(std::uint64_t token) {
    WriteOptions options;
    options.if_claim = token;
    return options;
}

namespace detail {

/// The node refuses the conditions that do not apply to the operation.
inline Request write_request(Parameters parameters, std::optional<Value> value, const WriteOptions& options) {
    if (options.if_revision) parameters["if_revision"] = std::to_string(*options.if_revision);
    if (options.if_created) parameters["if_created"] = std::to_string(*options.if_created);
    if (options.if_claim) parameters["if_claim"] = std::to_string(*options.if_claim);
    if (options.if_absent) parameters["if_absent"] = "1";
    if (options.if_present) parameters["if_present"] = "1";
    if (options.incarnation) parameters["incarnation"] = *options.incarnation;
    if (options.ttl && !value) invalid("the option ttl applies only to put and merge");
    if (options.ttl) parameters["ttl"] = millis(*options.ttl);
    if (!options.rid.empty() && !is_text(options.rid, 64)) invalid("rid must be at most 64 bytes of text");
    parameters["rid"] = options.rid;
    if (parameters.at("op") != "put" && !(options.encoding.empty() && options.attachment.empty())) {
        invalid("the options encoding and attachment apply only to put");
    }
    if (!options.encoding.empty()) value->encoding = options.encoding;
    return {std::move(parameters), {std::move(value), options.attachment}};
}

}  // namespace detail
}  // namespace odgm
