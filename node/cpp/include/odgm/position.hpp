// The position of a watch, in the text form that the Python package uses too.
#pragma once

#include "decode.hpp"

namespace odgm::detail {

/// A position in a partition. The incarnation is empty while the position is unknown.
struct Place {
    std::uint64_t next = 0;
    std::string incarnation{};

    bool is_known() const { return !incarnation.empty(); }
};

struct Position {
    std::uint32_t partitions = 0;
    std::map<std::uint32_t, Place> places{};

    static Position parse(const std::string& text) {
        const auto parts = split(text, ',');
        try {
            Position position{decimal<std::uint32_t>(parts.front())};
            for (std::size_t index = 1; index < parts.size(); ++index) {
                const auto fields = split(parts[index], ':');
                if (fields.size() != 3 || fields[2].size() != 32) break;
                position.places[decimal<std::uint32_t>(fields[0])] = {decimal<std::uint64_t>(fields[1]), fields[2]};
            }
            if (!position.places.empty() && position.text() == text) return position;
        } catch (const Error&) {
            invalid(rule);
        }
        invalid(rule);
    }

    std::optional<std::string> text() const {
        auto joined = std::to_string(partitions);
        for (const auto& [partition, place] : places) {
            if (!place.is_known()) return std::nullopt;
            joined += "," + std::to_string(partition) + ":" + std::to_string(place.next) + ":" + place.incarnation;
        }
        return joined;
    }

    static constexpr const char* rule = "after must be the position of a watch with the same pattern";
};

}  // namespace odgm::detail
