// The requests of a claim. Each has the revision of the claimed object as its condition.
#pragma once

#include "client.hpp"

namespace odgm::detail {

/// The state of an object, and the time at which one of its keys was written.
struct Stamp : Written {
    explicit Stamp(const Message& reply) : Written(decode_written(reply)), time(reply.time_ntp64) {}

    std::uint64_t time;
};

enum class Cause { renewed, replaced, lost };

/// Explains a conflict by the entry `claim` and the value. docs/reference/protocol.md has the rule.
inline Cause cause_of(const Stamp& known, const Stamp& entry, const Stamp& value) {
    if (entry.time == known.time) return value.time > entry.time ? Cause::replaced : Cause::lost;
    const bool is_only_change = entry.created_revision == known.created_revision && entry.version == known.version + 1;
    return is_only_change && value.time < entry.time ? Cause::renewed : Cause::lost;
}

/// A granted claim. Any thread may use it.
class Claimed {
public:
    const std::string object;
    const std::uint64_t attempt;

    explicit Claimed(const Message& reply)
        : object(field<std::string>(decode_json(reply), "object")),
          attempt(field<std::uint64_t>(decode_json(reply), "attempt", 1)),
          known_(reply),
          incarnation_(known_.incarnation) {}

    std::uint64_t revision() { return known().revision; }

    void renew(const Client& client, const Request& touch) {
        learn(Stamp(send(client, "/claim", touch, random_rid())));
    }
    void finish(const Client& client) { leave(client, "", deletion(), "finish"); }
    void release(const Client& client) { leave(client, "/claim", deletion(), "release"); }

    void fail(const Client& client, const std::string& reason) {
        leave(client, "", {Parameters{{"op", "fail"}}, {Value(reason.substr(0, 4096))}}, "fail");
    }

    /// Learns of a renewal whose reply was lost, or offers a new value to the workers.
    void reconcile(const Client& client) {
        for (int race = 0; race < max_races; ++race) {
            const auto entry = client.read(object + "/claim");
            const auto value = entry ? client.read(object) : std::nullopt;
            const auto cause = value ? cause_of(known(), Stamp(*entry), Stamp(*value)) : Cause::lost;
            if (cause == Cause::renewed) learn(Stamp(*entry));
            if (cause != Cause::replaced) return;
            const bool has_attempts = !is_replaced_.exchange(true) && attempt > 1;
            try {
                client.command(object + (has_attempts ? "/claim.attempts" : "/claim"),
                               at_revision(deletion(), Stamp(*entry).revision));
                if (!has_attempts) return;
            } catch (const Refused& error) {
                if (error.code() != "CONFLICT") throw;
            }
        }
    }

private:
    /// How often an outdated entry `claim` is deleted in vain, while its object keeps changing, before it may expire.
    static constexpr int max_races = 5;

    static Request deletion() { return {Parameters{{"op", "delete"}}}; }

    /// Succeeds too if the value was replaced, because nothing of the claimed job is left then.
    void leave(const Client& client, const std::string& suffix, const Request& request, const std::string& ending) {
        try {
            send(client, suffix, request, rid_ + ending);
        } catch (const Refused& error) {
            if (error.code() != "CONFLICT" || !is_replaced_) throw;
        }
    }

    /// Repeats a request whose revision was outdated by a renewal of this claim.
    Message send(const Client& client, const std::string& suffix, Request request, const std::string& rid) {
        while (true) {
            const auto condition = revision();
            request.parameters["rid"] = rid + std::to_string(condition);
            try {
                return client.command(object + suffix, at_revision(request, condition));
            } catch (const Refused& error) {
                if (error.code() != "CONFLICT") throw;
                reconcile(client);
                if (revision() == condition) throw;
            }
        }
    }

    Request at_revision(Request request, std::uint64_t condition) const {
        request.parameters["if_revision"] = std::to_string(condition);
        request.parameters["incarnation"] = incarnation_;
        return request;
    }

    Stamp known() {
        const std::lock_guard guard(mutex_);
        return known_;
    }

    void learn(const Stamp& stamp) {
        const std::lock_guard guard(mutex_);
        if (stamp.revision > known_.revision) known_ = stamp;
    }

    std::mutex mutex_;
    /// The last known change of the entry `claim`.
    Stamp known_;
    const std::string incarnation_, rid_ = random_rid();
    std::atomic<bool> is_replaced_{false};
};

}  // namespace odgm::detail
