// The requests of a claim. Each names its token, and the node decides.
#pragma once

#include "by_revision.hpp"

namespace odgm::detail {

/// A granted claim. Any thread may use it.
class Claimed {
public:
    const std::string object;
    const std::uint64_t attempt, token;

    explicit Claimed(const Message& reply)
        : object(field<std::string>(decode_json(reply), "object")),
          attempt(field<std::uint64_t>(decode_json(reply), "attempt", 1)),
          token(decode_written(reply).revision),
          incarnation_(decode_written(reply).incarnation) {
        if (!decode_json(reply).contains("token")) by_revision_.emplace(object, attempt, reply);
    }

    void renew(const Client& client, const Request& touch) {
        if (send(client, "/claim", touch, random_rid()).payload == "replaced") is_replaced_ = true;
    }

    /// Like `renew`, but ends the claim with `CONFLICT` if its value was replaced, which a finish never deletes.
    void confirm(const Client& client, const Request& touch) {
        renew(client, touch);
        if (is_replaced_) finish(client);
    }

    /// Returns whether a new claim is valid, and has the value that was read at `revision`.
    bool is_current(const Client& client, std::uint64_t revision, Duration ttl) {
        try {
            if (revision != token) confirm(client, {Parameters{{"op", "touch"}, {"ttl", millis(ttl)}}});
            return true;
        } catch (const Refused& error) {
            if (error.code() != "CONFLICT" && error.code() != "NOT_FOUND") throw;
            return false;
        }
    }

    void finish(const Client& client) { send(client, "", deletion(), rid_ + "finish"); }
    void release(const Client& client) { leave(client, "/claim", deletion(), "release"); }

    void fail(const Client& client, const std::string& reason) {
        leave(client, "", {Parameters{{"op", "fail"}}, {Value(reason.substr(0, 4096))}}, "fail");
    }

private:
    static Request deletion() { return {Parameters{{"op", "delete"}}}; }

    /// Succeeds too if the value was replaced, because nothing of the claimed job is left then.
    void leave(const Client& client, const std::string& suffix, const Request& request, const std::string& ending) {
        try {
            send(client, suffix, request, rid_ + ending);
        } catch (const Refused& error) {
            if (error.code() != "CONFLICT" || !(is_replaced_ || (by_revision_ && by_revision_->is_replaced()))) throw;
        }
    }

    Message send(const Client& client, const std::string& suffix, Request request, const std::string& rid) {
        if (by_revision_) return by_revision_->send(client, suffix, std::move(request), rid);
        request.parameters["if_claim"] = std::to_string(token);
        request.parameters["incarnation"] = incarnation_;
        request.parameters["rid"] = rid;
        try {
            return client.command(object + suffix, std::move(request));
        } catch (const Refused& error) {
            if (error.details().contains("replaced")) is_replaced_ = true;
            throw;
        }
    }

    const std::string incarnation_, rid_ = random_rid();
    std::optional<ByRevision> by_revision_;
    std::atomic<bool> is_replaced_{false};
};

}  // namespace odgm::detail
