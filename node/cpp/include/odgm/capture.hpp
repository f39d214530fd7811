// Maps captured zenoh keys to the keys under which a collection stores them, and back.
#pragma once

#include "decode.hpp"

namespace odgm::detail {

/// Returns whether an entry has an escape, or is one that odgm names.
inline bool is_stored_entry(const std::string& entry) {
    const auto is_hex = [&](const std::string& head, std::size_t digits) {
        return entry.size() == head.size() + digits && entry.rfind(head, 0) == 0 &&
               entry.find_first_not_of("0123456789abcdef", head.size()) == std::string::npos;
    };
    return contains(entry, '%') || is_hex("", 16) || is_hex("odgm.chunk.", 64) || entry == "claim" ||
           entry == "claim.attempts" || entry == "claim.delay" || entry == "claim.failed";
}

/// A capture, as `@meta` describes it.
class Capture {
public:
    explicit Capture(const Json& description) : keys_(field<std::string>(description, "keys")), prefix_(fixed(keys_)) {
        if (!field<bool>(description, "strip_prefix")) id_prefix_ = escape(joined(prefix_, 0, all) + "//");
        if (field<Json>(description, "object_chunks").is_number()) chunks_ = field(description, "object_chunks", all);
    }

    bool intersects(const std::string& keys) const { return keys_intersect(keys_, keys); }

    std::optional<std::string> stored_key(const std::string& name) const {
        if (contains(name, '*') || !intersects(name)) return std::nullopt;
        const auto path = split(name, '/');
        const auto depth = path.size() - prefix_.size();
        if (depth > chunks_) return object(path) + "/" + escape(joined(path, prefix_.size() + chunks_, all));
        return object(path) + (depth == 0 || depth == chunks_ ? "%" : "");
    }

    std::optional<std::string> own_name(const std::string& key) const {
        if (key.rfind(id_prefix_, 0) != 0) return std::nullopt;
        const auto rest = unescape(key.substr(id_prefix_.size()));
        const auto name = joined(prefix_, 0, all) + (prefix_.empty() || rest.empty() ? "" : "/") + rest;
        return stored_key(name) == key ? std::optional(name) : std::nullopt;
    }

    /// Returns a pattern that includes all stored keys that match `keys`, and possibly others, but no samples.
    std::string pattern(const std::string& keys, bool is_series = false) const {
        const auto head = object(fixed(keys));
        const auto stored = stored_key(keys);
        if (!is_series) return stored.value_or(is_text(head, 255) ? head + "$*/**" : "**");
        // Without a wildcard, the list of a series would be a get.
        const auto start = stored.value_or(is_text(head, 255) ? head : "");
        return start.empty() ? "*" : start + "$*";
    }

private:
    using Chunks = std::vector<std::string>;
    static constexpr std::size_t all = std::numeric_limits<std::size_t>::max();

    /// Returns the chunks before the first wildcard, or before the last chunk.
    static Chunks fixed(const std::string& keys) {
        auto chunks = split(keys.substr(0, keys.find('*')), '/');
        chunks.pop_back();
        return chunks;
    }

    static std::string joined(const Chunks& chunks, std::size_t first, std::size_t count) {
        std::string text;
        for (auto at = first; at < chunks.size() && at - first < count; ++at) {
            text.append(at == first ? "" : "/").append(chunks[at]);
        }
        return text;
    }

    /// Escapes `/`, `%`, `@` and control characters, of which U+0080 to U+009F have two bytes.
    static std::string escape(const std::string& text) {
        constexpr std::string_view digits = "0123456789ABCDEF";
        const auto byte = [&](std::size_t at) -> std::size_t { return static_cast<unsigned char>(text[at]); };
        const auto is_long_control = [&](std::size_t at) { return byte(at) == 0xc2 && byte(at + 1) < 0xa0; };
        std::string escaped;
        for (std::size_t at = 0; at < text.size(); ++at) {
            if (byte(at) < 0x20 || contains("/%@\x7f", text[at]) || is_long_control(at) ||
                (at > 0 && is_long_control(at - 1))) {
                escaped += {'%', digits[byte(at) / 16], digits[byte(at) % 16]};
            } else {
                escaped += text[at];
            }
        }
        return escaped;
    }

    /// Drops the `%` that ends the id of a short key.
    static std::string unescape(const std::string& escaped) {
        std::string text;
        for (std::size_t at = 0; at < escaped.size(); ++at) {
            if (escaped[at] != '%') {
                text += escaped[at];
            } else if (at + 2 < escaped.size()) {
                unsigned char byte = 0;
                std::from_chars(&escaped[at + 1], &escaped[at + 3], byte, 16);
                text += static_cast<char>(byte);
                at += 2;
            }
        }
        return text;
    }

    std::string object(const Chunks& path) const { return id_prefix_ + escape(joined(path, prefix_.size(), chunks_)); }

    std::string keys_;
    Chunks prefix_;
    std::string id_prefix_;
    std::size_t chunks_ = all;
};

}  // namespace odgm::detail
