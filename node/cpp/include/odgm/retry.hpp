// Decides whether and when a failed attempt is retried. Reads no clock. All clients pass the cases in retries.json.
#pragma once

#include "values.hpp"

namespace odgm::detail {

/// The retries of one request. With a `rid`, the request changes something.
class Retry {
public:
    Retry(std::string key, std::string rid) : key_(std::move(key)), rid_(std::move(rid)) {}

    void unanswered() { is_unknown_ = true; }

    /// Returns the delay before the next attempt, or throws the error of the request.
    /// `refusal` is the reply to the last attempt, or the reason why it got none.
    Duration after(const std::optional<Refusal>& refusal, Duration left) {
        if (refusal) judge(*refusal);
        if (pause_ >= left) give_up();
        return std::exchange(pause_, std::min(pause_ * 2, 400ms));
    }

    [[noreturn]] void give_up() const {
        if (last_ && !is_unknown_) throw_refusal(*last_);
        auto error = last_ && last_->is_unknown ? *last_ : Refusal{"NO_REPLY", "", true, true};
        const auto* silence = "the nodes are unreachable, have another root, or do not serve the partition now";
        error.message = "no decisive reply to " + key_ + ": " + (last_ ? last_->message : silence);
        error.rid = rid_;
        throw_refusal(error);
    }

private:
    void judge(const Refusal& refusal) {
        is_unknown_ = is_unknown_ || refusal.is_unknown;
        last_ = refusal;
        const auto& code = refusal.code;
        if (code == "NO_COLLECTION" || code == "READ_ONLY" || code == "QUOTA") {
            // Another replica may reply differently.
            if (++confirmations_ <= 3) return;
        } else if (code == "WRONG_PARTITION" || code == "FORBIDDEN" || (refusal.is_unknown && !refusal.retry)) {
            // An earlier attempt may have been applied before a repartition, or before a permission was revoked.
            if (!rid_.empty()) give_up();
        } else if (refusal.retry && code != "LOCKED") {
            return;
        }
        throw_refusal(refusal);
    }

    std::string key_, rid_;
    Duration pause_ = 10ms;
    int confirmations_ = 0;
    bool is_unknown_ = false;
    std::optional<Refusal> last_;
};

}  // namespace odgm::detail
