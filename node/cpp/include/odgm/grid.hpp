// The connection to a cluster.
#pragma once

#include "collection.hpp"

namespace odgm {

/// Copies share the connection. Collections, watches, locks and claims may outlive their grid.
class Grid {
public:
    /// Borrows the program's session, which must not be moved or dropped while anything made from this grid exists.
    explicit Grid(const z_loaned_session_t* session, const GridOptions& options = {})
        : Grid(detail::Session(session), options) {
        check(options);
    }

    /// Opens a session without a login, to the first of endpoints such as `a:7447,tcp/b:7447` that accepts it.
    /// Throws `CONNECT` if none does. The session reconnects by itself, and closes with its last user.
    static Grid connect(const std::string& endpoints, const GridOptions& options = {}) {
        check(options);
        Json config;
        config["mode"] = "client";
        for (const auto& text : detail::split(endpoints, ',')) config["connect"]["endpoints"].push_back(endpoint(text));
        config["connect"]["retry"] = {{"period_init_ms", 100}, {"period_max_ms", 400}, {"period_increase_factor", 2}};
        config["scouting"]["multicast"]["enabled"] = false;
        config["transport"]["unicast"]["open_timeout"] = options.attempt_timeout.count();
        if (const auto session = detail::Session::open(config)) return {*session, options};
        throw Error(
            {"CONNECT", "failed to connect to " + endpoints + ": no node listens there, or it requires a login", true});
    }

    /// Sends no request. The calls of a collection throw `NO_COLLECTION` if it does not exist.
    Collection collection(const std::string& name) const {
        detail::check_collection(name);
        return Collection({connection_, name});
    }

private:
    Grid(const detail::Session& session, const GridOptions& options)
        : connection_(std::make_shared<detail::Connection>(session, options)) {}

    static void check(const GridOptions& options) {
        detail::check_expression("root", options.root);
        if (detail::contains(options.root, '*')) detail::invalid_key("root", options.root, "not contain wildcards");
        for (const auto timeout : {options.timeout, options.attempt_timeout}) {
            if (timeout < Duration(1) || timeout > std::chrono::hours(1))
                detail::invalid("timeouts must be 1 ms to 1 h");
        }
    }

    static std::string endpoint(std::string text) {
        constexpr const char* whitespace = " \t\r\n";
        text.erase(0, text.find_first_not_of(whitespace));
        text.erase(text.find_last_not_of(whitespace) + 1);
        if (detail::contains(text, '/')) return text;
        if (detail::contains(text, ':')) return "tcp/" + text;
        detail::invalid("invalid endpoint \"" + text + "\": must be HOST:PORT or PROTOCOL/HOST:PORT");
    }

    std::shared_ptr<detail::Connection> connection_;
};

}  // namespace odgm
