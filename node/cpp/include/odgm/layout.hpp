// Which partition of a collection owns an object.
#pragma once

#include <numeric>

#include "capture.hpp"

namespace odgm::detail {

/// CRC-32 (IEEE).
inline std::uint32_t checksum(std::string_view data) {
    std::uint32_t crc = 0xffffffff;
    for (const char byte : data) {
        crc ^= static_cast<unsigned char>(byte);
        for (int bit = 0; bit < 8; ++bit) crc = (crc >> 1U) ^ ((crc & 1U) * 0xedb88320);
    }
    return ~crc;
}

struct Layout {
    std::uint32_t partitions;
    /// Empty if the whole id is hashed.
    std::string partition_by;
    Duration rid_window;
    std::uint32_t formats;
    std::vector<Capture> captures;
    bool is_series = false;
    Instant fetched = now();

    explicit Layout(const Json& meta)
        : partitions(field<std::uint32_t>(meta, "partitions")),
          partition_by(field<std::string>(meta, "partition_by")),
          rid_window(field<std::uint32_t>(meta, "rid_window_ms", 60'000)),
          formats(field<std::uint32_t>(meta, "formats")) {
        if (partitions == 0 || partitions > 65536) bad_reply("invalid number of partitions");
        for (const auto& capture : field<Json>(meta, "capture")) {
            captures.emplace_back(capture);
            is_series = capture.contains("series");
        }
    }

    std::optional<std::string> stored_key(const std::string& name) const {
        for (const auto& capture : captures) {
            if (auto stored = capture.stored_key(name)) return stored;
        }
        return std::nullopt;
    }

    bool operator!=(const Layout& other) const {
        return partitions != other.partitions || partition_by != other.partition_by;
    }

    std::uint32_t owner(const std::string& key) const {
        return checksum(key.substr(0, key.find_first_of("/" + partition_by))) % partitions;
    }

    /// Returns the partitions that can have keys that match a pattern.
    std::vector<std::uint32_t> owners(const std::string& pattern) const {
        if (!contains(object_of(pattern), '*')) return {owner(pattern)};
        std::vector<std::uint32_t> all(partitions);
        std::iota(all.begin(), all.end(), 0U);
        return all;
    }

    /// Tells the node that a list takes `partition_by` into account.
    void declare_in(Parameters& list) const {
        if (!partition_by.empty()) list["partition_by"] = partition_by;
    }
};

}  // namespace odgm::detail
