// One attempt of a request: a zenoh query and the interpretation of its replies.
#pragma once

#include <tuple>

#include "channel.hpp"
#include "pack.hpp"
#include "rid.hpp"

namespace odgm::detail {

/// A request without its key. With the parameter `end`, it asks for a page; with `rid`, it changes something.
struct Request {
    Parameters parameters{};
    Body body{};

    std::string rid() const { return parameters.count("rid") != 0 ? parameters.at("rid") : ""; }
    bool is_page() const { return parameters.count("end") != 0; }
};

/// The replies to a query. If it ends without `succeeded` or a `refusal`, its outcome is unknown.
class Replies {
public:
    bool succeeded = false;
    std::vector<Message> samples;
    End end;
    std::optional<Refusal> refusal;

    explicit Replies(const Request& request)
        : rid_(request.rid()), is_page_(request.is_page()), is_packed_(request.parameters.count("pack") != 0) {}

    /// A refusal decides nothing yet, because a sample may follow.
    void take(Message reply) {
        if (succeeded) return;
        if (!reply.is_error && is_packed_) {
            for (auto& sample : unpack(reply)) samples.push_back(std::move(sample));
            return;
        }
        if (!reply.is_error) {
            samples.push_back(std::move(reply));
            succeeded = !is_page_;
            return;
        }
        const auto body = decode_json(reply);
        if (reply.encoding != "application/json" || !body.contains("code") || !body.at("code").is_string()) return;
        const auto given = decode_refusal(body);
        if (given.code == "END") {
            end = decode_end(body);
            succeeded = is_page_ && end.count == samples.size();
        } else if (answers(given, rid_) && (!refusal || weight(given) > weight(*refusal))) {
            refusal = given;
        }
    }

    bool is_refused(const std::string& code) const { return !succeeded && refusal && refusal->code == code; }
    /// Whether the node reaches the serving replica.
    bool has_answered() const { return succeeded || !samples.empty() || (refusal && is_served(refusal->code)); }

private:
    /// Ranks the refusals of several replicas: a final one decides, then one with an unknown outcome.
    static std::tuple<bool, bool, bool> weight(const Refusal& given) {
        return {!given.retry, given.is_unknown, given.code != "NOT_LEADER"};
    }

    std::string rid_;
    bool is_page_, is_packed_;
};

/// A query in flight. If it is destroyed, the query ends by itself.
class Attempt {
public:
    Replies replies;

    Attempt(const Session& session, const std::string& key, const Request& request, Duration timeout)
        : Attempt(request, timeout, std::make_shared<Signal>()) {
        session.get(key, join(request.parameters), request.body, timeout, mailbox_);
    }

    Attempt(Channel& channel, const std::string& key, const Request& request, Duration timeout,
            std::shared_ptr<Signal> signal = std::make_shared<Signal>())
        : Attempt(request, timeout, std::move(signal)) {
        pending_ = channel.monitor(key, mailbox_);
        channel.session().get(key, join(request.parameters), request.body, timeout, mailbox_);
    }

    /// Returns whether the attempt has ended, without blocking.
    bool poll() {
        auto [messages, has_ended] = mailbox_->take();
        for (auto& message : messages) replies.take(std::move(message));
        has_ended = has_ended || replies.succeeded || now() >= deadline_;
        if (has_ended && pending_ && replies.has_answered()) pending_->is_served = true;
        return has_ended;
    }

    Replies wait(const Cancel& cancel) && {
        while (!poll()) signal_->wait_until(deadline_, cancel);
        return std::move(replies);
    }

private:
    Attempt(const Request& request, Duration timeout, std::shared_ptr<Signal> signal)
        : replies(request),
          signal_(std::move(signal)),
          mailbox_(std::make_shared<Mailbox>(signal_, std::numeric_limits<std::size_t>::max())),
          deadline_(deadline_after(timeout)) {}

    std::shared_ptr<Pending> pending_;
    std::shared_ptr<Signal> signal_;
    std::shared_ptr<Mailbox> mailbox_;
    Instant deadline_;
};

}  // namespace odgm::detail
