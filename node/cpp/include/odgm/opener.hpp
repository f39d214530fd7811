// Opens a session to one endpoint, and explains why that failed.
#pragma once

#ifndef _WIN32
#include <netdb.h>
#include <poll.h>
#include <sys/socket.h>
#endif

#include <cstdio>
#include <cstdlib>
#include <filesystem>

#include "encode.hpp"
#include "options.hpp"

namespace odgm::detail {

/// Returns whether a TCP port accepts a connection and waits for the handshake. A proxy without a node closes it.
inline bool is_listening([[maybe_unused]] const std::string& endpoint, [[maybe_unused]] Duration wait) {
    bool is_waiting = false;
#ifndef _WIN32
    if (endpoint.rfind("tcp/", 0) != 0 && endpoint.rfind("tls/", 0) != 0) return false;
    const auto address = endpoint.substr(0, endpoint.find_first_of("?#")).substr(4);
    auto host = address.substr(0, address.rfind(':'));
    if (host.size() > 2 && host.front() == '[') host = host.substr(1, host.size() - 2);
    addrinfo wanted{}, *found = nullptr;
    wanted.ai_socktype = SOCK_STREAM;
    if (getaddrinfo(host.c_str(), address.substr(address.rfind(':') + 1).c_str(), &wanted, &found) != 0) return false;
    for (const auto* next = found; next != nullptr && !is_waiting; next = next->ai_next) {
        pollfd polled{socket(next->ai_family, SOCK_STREAM, 0), POLLIN, 0};
        if (polled.fd < 0) continue;
        const timeval timeout{1, 0};
        setsockopt(polled.fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
        is_waiting = connect(polled.fd, next->ai_addr, next->ai_addrlen) == 0 &&
                     poll(&polled, 1, static_cast<int>(wait.count())) == 0;
        close(polled.fd);
    }
    freeaddrinfo(found);
#endif
    return is_waiting;
}

/// The endpoints of a client, and the settings of its sessions.
class Opener {
public:
    Opener(const std::string& endpoints, const GridOptions& options) : timeout_(options.attempt_timeout) {
        for (const auto& text : split(endpoints, ',')) endpoints_.push_back(complete(text));
        if (options.user.empty() != options.password.empty()) invalid("user and password must be given together");
        if (options.cert.empty() != options.key.empty()) invalid("cert and key must be given together");
        Json config;
        config["mode"] = "client";
        config["connect"]["retry"] = {{"period_init_ms", 100}, {"period_max_ms", 400}, {"period_increase_factor", 2}};
        config["scouting"]["multicast"]["enabled"] = false;
        config["transport"]["unicast"]["open_timeout"] = timeout_.count();
        auto& tls = config["transport"]["link"]["tls"] = Json::object();
        if (!options.cacert.empty()) tls["root_ca_certificate"] = readable(options.cacert);
        if (!options.cert.empty()) {
            tls["enable_mtls"] = true;
            tls["connect_certificate"] = readable(options.cert);
            tls["connect_private_key"] = readable(options.key);
        }
        if (!options.user.empty()) {
            configs_.push_back(with_login(config, options.user, options.password));
            return;
        }
        // Nodes take the roles of this user from the certificate. A node without access control accepts no login.
        if (!options.cert.empty()) configs_.push_back(with_login(config, "certificate", "certificate"));
        configs_.push_back(config);
    }

    /// In Kubernetes, each connection to a single endpoint may reach another node, so the client chooses among several.
    void repeat_service() {
        constexpr std::size_t connections = 5;
        // NOLINTNEXTLINE(concurrency-mt-unsafe): the library never changes the environment.
        if (endpoints_.size() > 1 || std::getenv("KUBERNETES_SERVICE_HOST") == nullptr) return;
        endpoints_.resize(connections, std::string(endpoints_.front()));
    }

    std::size_t size() const { return endpoints_.size(); }

    /// Throws `CONNECT`, with `retry` unless a node seems to have rejected the session.
    Session open(std::size_t number) const {
        const auto& endpoint = endpoints_.at(number);
        const auto started = now();
        for (auto config : configs_) {
            config["connect"]["endpoints"].push_back(endpoint);
            const auto deadline = deadline_after(timeout_);
            if (auto session = Session::open(config)) return *session;
            if (now() >= deadline) throw Error({"CONNECT", "no node responds at " + endpoint, true});
        }
        // zenoh reports the same error for an unreachable node and a rejected session.
        const auto wait = std::chrono::floor<Duration>(now() - started) + 200ms;
        if (!is_listening(endpoint, wait)) throw Error({"CONNECT", "no node accepts a session at " + endpoint, true});
        throw Error({"CONNECT", endpoint + " is open, but no session was established; "
                                           "check the user, password, protocol and certificates"});
    }

private:
    static std::string complete(std::string text) {
        constexpr const char* whitespace = " \t\r\n";
        text.erase(0, text.find_first_not_of(whitespace));
        text.erase(text.find_last_not_of(whitespace) + 1);
        if (contains(text, '/')) return text;
        if (contains(text, ':')) return "tcp/" + text;
        invalid("invalid endpoint \"" + text + "\": must be HOST:PORT or PROTOCOL/HOST:PORT");
    }

    /// zenoh would report an unreadable file as a failed connection. It reads the file again when it reconnects.
    static std::string readable(const std::string& path) {
        auto* file = std::fopen(path.c_str(), "rb");
        if (file == nullptr) invalid("failed to read " + path + ": " + std::generic_category().message(errno));
        static_cast<void>(std::fclose(file));
        return std::filesystem::absolute(path).string();
    }

    static Json with_login(Json config, const std::string& user, const std::string& password) {
        config["transport"]["auth"]["usrpwd"] = {{"user", user}, {"password", password}};
        return config;
    }

    Duration timeout_;
    std::vector<std::string> endpoints_;
    /// These are tried in turn.
    std::vector<Json> configs_;
};

}  // namespace odgm::detail
