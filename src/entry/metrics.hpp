/// A worker's metrics for Prometheus, and their text. Workers with and without Python use both.
///
/// Series that count start at 0, since `increase()` in Prometheus misses one that appears with 1. No label has a job's
/// id, an argument, an error or a host: each of their values would be a series of its own.
#pragma once

#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

namespace leveret::core {

// Tuples, so that they cross to Python as they are.
using metric_labels = std::vector<std::pair<std::string, std::string>>;
/// The suffix of the name, the labels, and the number as text.
using metric_sample = std::tuple<std::string, metric_labels, std::string>;
/// The name without the `_total` of counters; `counter`, `gauge` or `histogram`; the help text; the series.
using metric_family = std::tuple<std::string, std::string, std::string, std::vector<metric_sample>>;

/// Prometheus 3 refuses answers that do not say which format they have.
inline constexpr const char* kPrometheusType = "text/plain; version=0.0.4; charset=utf-8";
inline constexpr const char* kOpenMetricsType = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// `leveret_ready`, and then the other metrics. `measured` is the text of `worker::read_measures`, and `url` the
/// broker's. Both are empty while no worker runs.
[[nodiscard]] std::vector<metric_family> worker_metrics(bool ready, std::string_view measured, const std::string& url);

/// The content type and the text, in the format that a request's header `Accept` asks for. `comment` is a sentence for
/// people. OpenMetrics has no comments.
[[nodiscard]] std::pair<std::string, std::string> render_metrics(const std::vector<metric_family>& families,
                                                                 std::string_view accept, const std::string& comment);

}  // namespace leveret::core
