// Claims on nodes before cluster format 8, which give no token.
// Each request has the revision of the object as its condition, and the client finds the cause of a conflict.
#pragma once

#include "client.hpp"

namespace odgm::detail {

/// The state of an object, and the time at which one of its keys was written.
struct Stamp : Written {
    explicit Stamp(const Message& reply) : Written(decode_written(reply)), time(reply.time_ntp64) {}

    std::uint64_t time;
};

enum class Cause { renewed, replaced, lost };

/// Explains a conflict by the entry `claim` and the value.
inline Cause cause_of(const Stamp& known, const Stamp& entry, const Stamp& value) {
    if (entry.time == known.time) return value.time > entry.time ? Cause::replaced : Cause::lost;
    const bool is_only_change = entry.created_revision == known.created_revision && entry.version == known.version + 1;
    return is_only_change && value.time < entry.time ? Cause::renewed : Cause::lost;
}

/// Any thread may use it.
class ByRevision {
public:
    ByRevision(std::string object, std::uint64_t attempt, const Message& grant)
        : object_(std::move(object)), attempt_(attempt), known_(grant) {}

    bool is_replaced() const { return is_replaced_; }

    /// Repeats a request whose revision was outdated by a renewal of this claim.
    Message send(const Client& client, const std::string& suffix, Request request, const std::string& rid) {
        while (true) {
            const auto condition = known().revision;
            request.parameters["rid"] = rid + std::to_string(condition);
            try {
                auto reply = client.command(object_ + suffix, at_revision(request, condition));
                if (request.parameters.at("op") == "touch") learn(Stamp(reply));
                return reply;
            } catch (const Refused& error) {
                if (error.code() != "CONFLICT") throw;
                reconcile(client);
                if (known().revision == condition) throw;
            }
        }
    }

private:
    /// How often an outdated entry `claim` is deleted in vain, while its object keeps changing, before it may expire.
    static constexpr int max_races = 5;

    /// Learns of a renewal whose reply was lost, or offers a new value to the workers.
    void reconcile(const Client& client) {
        for (int race = 0; race < max_races; ++race) {
            const auto entry = client.read(object_ + "/claim");
            const auto value = entry ? client.read(object_) : std::nullopt;
            const auto cause = value ? cause_of(known(), Stamp(*entry), Stamp(*value)) : Cause::lost;
            if (cause == Cause::renewed) learn(Stamp(*entry));
            if (cause != Cause::replaced) return;
            const bool has_attempts = !is_replaced_.exchange(true) && attempt_ > 1;
            try {
                client.command(object_ + (has_attempts ? "/claim.attempts" : "/claim"),
                               at_revision({Parameters{{"op", "delete"}}}, Stamp(*entry).revision));
                if (!has_attempts) return;
            } catch (const Refused& error) {
                if (error.code() != "CONFLICT") throw;
            }
        }
    }

    Request at_revision(Request request, std::uint64_t condition) {
        request.parameters["if_revision"] = std::to_string(condition);
        request.parameters["incarnation"] = known().incarnation;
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

    const std::string object_;
    const std::uint64_t attempt_;
    std::mutex mutex_;
    /// The last known change of the entry `claim`.
    Stamp known_;
    std::atomic<bool> is_replaced_{false};
};

}  // namespace odgm::detail
