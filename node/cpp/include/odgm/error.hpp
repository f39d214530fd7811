// The exceptions.
#pragma once

#include <memory>
#include <nlohmann/json.hpp>
#include <stdexcept>
#include <string>
#include <utility>

namespace odgm {

using Json = nlohmann::json;

namespace detail {

/// The contents of an exception.
struct Refusal {
    std::string code;
    std::string message;
    bool retry = false;
    bool is_unknown = false;
    Json details = Json::object();
    std::string rid{};
};

}  // namespace detail

/// The base class. It is itself thrown with the codes `CONNECT`, `CLOSED`, `FORKED`, `ZENOH` and `BAD_REPLY`.
class Error : public std::runtime_error {
public:
    explicit Error(const detail::Refusal& refusal)
        : std::runtime_error(refusal.code + ": " + refusal.message),
          refusal_(std::make_shared<detail::Refusal>(refusal)) {}

    /// Usually a refusal code of the protocol, such as `CONFLICT`.
    const std::string& code() const noexcept { return refusal_->code; }
    /// The text of `what` without the code.
    const std::string& message() const noexcept { return refusal_->message; }
    /// Whether the same request may succeed later.
    bool retry() const noexcept { return refusal_->retry; }
    /// The fields of the refusal, such as `revision` or `limit`.
    const Json& details() const noexcept { return refusal_->details; }

protected:
    std::shared_ptr<const detail::Refusal> refusal_;
};

/// The request changed nothing.
class Refused : public Error {
public:
    using Error::Error;
};

/// There was no decisive reply in time. A write may or may not have been applied.
class OutcomeUnknown : public Error {
public:
    using Error::Error;

    /// The request id of a write. A repeat with this id, within 45 s of the first attempt, runs at most once.
    const std::string& rid() const noexcept { return refusal_->rid; }
};

/// A `Cancel` ended the wait.
class Cancelled : public Error {
public:
    Cancelled() : Error({"CANCELLED", "the wait was cancelled"}) {}
};

namespace detail {

[[noreturn]] inline void throw_refusal(const Refusal& refusal) {
    if (refusal.is_unknown) throw OutcomeUnknown(refusal);
    throw Refused(refusal);
}

[[noreturn]] inline void invalid(const std::string& message) { throw Refused({"INVALID_PARAMETER", message}); }

/// Cleans up where no error can be reported. After a failure, a lock or a claim expires.
template <class Cleanup>
void best_effort(const Cleanup& cleanup) noexcept {
    try {
        cleanup();
    } catch (...) {
        return;
    }
}

}  // namespace detail
}  // namespace odgm
