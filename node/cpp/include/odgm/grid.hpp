// The connection to a cluster.
#pragma once

#include "collection.hpp"
#include "monitor.hpp"

namespace odgm {

/// Copies share the connection. Collections, watches, locks and claims may outlive their grid.
class Grid {
public:
    /// Borrows the program's session, which must not be moved or dropped while anything made from this grid exists.
    explicit Grid(const z_loaned_session_t* session, const GridOptions& options = {})
        : Grid(detail::Session(session), options, Threads(new detail::Threads)) {
        check(options);
        if (!(options.user + options.password + options.cacert + options.cert + options.key).empty()) {
            detail::invalid("credentials cannot be applied to an open session");
        }
    }

    /// Opens a session to the first of endpoints such as `a:7447,tls/b:7447` that accepts it, or throws `CONNECT`.
    /// The grid moves to another endpoint when its node cannot serve it. The session closes with its last user.
    static Grid connect(const std::string& endpoints, const GridOptions& options = {}) {
        detail::check_not_forked();
        check(options);
        detail::Opener opener(endpoints, options);
        Threads threads(new detail::Threads);
        const auto stopped = threads->stopped();
        const auto first = detail::dial_first(*threads, opener, options);
        Grid grid(first.second, options, std::move(threads));
        opener.repeat_service();
        auto* connection = grid.connection_.get();
        if (opener.size() > 1) connection->channel.start_monitoring();
        connection->threads->start([connection, opener, endpoint = first.first, stopped] {
            detail::Monitor(connection->channel, opener, connection->options.root, endpoint).run(stopped);
        });
        return grid;
    }

    /// Sends no request. The calls of a collection throw `NO_COLLECTION` if it does not exist.
    Collection collection(const std::string& name) const {
        detail::check_collection(name);
        return Collection({connection_, name});
    }

private:
    using Threads = detail::ProcessOwned<detail::Threads>;

    Grid(const detail::Session& session, const GridOptions& options, Threads threads)
        : connection_(std::make_shared<detail::Connection>(session, options, std::move(threads))) {}

    static void check(const GridOptions& options) {
        detail::check_expression("root", options.root);
        if (detail::contains(options.root, '*')) detail::invalid_key("root", options.root, "not contain wildcards");
        for (const auto timeout : {options.timeout, options.attempt_timeout}) {
            if (timeout < Duration(1) || timeout > std::chrono::hours(1))
                detail::invalid("timeouts must be 1 ms to 1 h");
        }
    }

    std::shared_ptr<detail::Connection> connection_;
};

}  // namespace odgm
