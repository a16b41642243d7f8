/// Reads a database file page by page without SQLite, for files that SQLite refuses. It follows the file format
/// (sqlite.org/fileformat2.html) as far as Leveret's files use it: without pointer maps and real numbers.
///
/// It writes nothing and takes no lock. Pages that were committed to the write-ahead log replace the file's own pages.
/// SQLite stops reading the log at a damaged frame. Pages that were committed behind such a frame have their own,
/// higher numbers here. A power cut can also leave such pages, so they may add to the content of the file, but never
/// replace it.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

namespace leveret::core::sqlite {

using page_number = std::uint32_t;

/// One column of a row.
struct column {
  enum class kind { null, integer, text, blob };
  kind what = kind::null;
  std::int64_t number = 0;
  std::string bytes;
};
using row = std::vector<column>;

/// The place of a row: a cell of a page.
struct row_place {
  page_number page = 0;
  std::uint16_t cell = 0;
};

/// The content of a log, according to its checksums.
struct log_state {
  std::size_t committed = 0;  ///< frames that SQLite considers committed
  std::size_t behind = 0;     ///< frames that were committed behind a damaged one, which SQLite ignores
  bool header_damaged = false;
};

class page_file {
 public:
  /// Opens `path` and, if it exists, `path`-wal. Throws storage_failed if the file cannot be read at all.
  explicit page_file(const std::string& path);
  ~page_file();
  page_file(const page_file&) = delete;
  page_file& operator=(const page_file&) = delete;

  [[nodiscard]] page_number count() const noexcept { return count_; }
  /// The number of pages behind a damaged place in the log. Their numbers follow `count()`.
  [[nodiscard]] page_number behind() const noexcept { return static_cast<page_number>(behind_.size()); }
  [[nodiscard]] const log_state& log() const noexcept { return log_; }

  /// Page numbers start at 1. Returns null if the page does not exist or the disk cannot read it.
  [[nodiscard]] std::shared_ptr<const std::string> page(page_number n);

  enum class tree { interior_index = 2, interior_table = 5, leaf_index = 10, leaf_table = 13 };
  /// The kind of the page, if its header is valid.
  [[nodiscard]] std::optional<tree> kind_of(page_number n);
  /// The number of cells, limited to how many fit.
  [[nodiscard]] std::uint16_t cells(page_number n);
  /// The pages below an interior page, in order.
  [[nodiscard]] std::vector<page_number> children(page_number n);
  /// The row of a cell. The first column of a table's row is the rowid. Returns nullopt if the row cannot be read.
  /// Calls `overflow` with the pages that contain the end of the row.
  [[nodiscard]] std::optional<row> read(row_place at, const std::function<void(page_number)>& overflow = {});

  /// The pages in the free list, as far as the list can be read. `whole`: to its end.
  [[nodiscard]] std::vector<page_number> free_pages(bool& whole);

 private:
  void read_log();
  [[nodiscard]] std::shared_ptr<const std::string> overflow_page(page_number n, bool of_behind);
  [[nodiscard]] bool read_at(int file, std::uint64_t offset, char* out, std::size_t size) const;
  [[nodiscard]] std::size_t usable() const noexcept { return page_size_ - reserved_; }
  [[nodiscard]] std::optional<std::size_t> cell_start(const std::string& page, page_number n, std::uint16_t cell) const;

  int file_ = -1;
  int log_file_ = -1;
  std::size_t page_size_ = 0;
  std::size_t reserved_ = 0;
  page_number count_ = 0;
  log_state log_;
  std::unordered_map<page_number, std::uint64_t> in_log_;          // offset of the latest committed copy
  std::vector<std::uint64_t> behind_;                              // offsets of the pages with numbers above count_
  std::unordered_map<page_number, std::size_t> latest_behind_;     // which of them is the latest copy of a page
  std::unordered_map<page_number, std::uint64_t> damaged_behind_;  // the offset of a damaged copy
  struct cached {
    page_number n = 0;
    std::shared_ptr<const std::string> content;
  };
  std::vector<cached> cache_;
};

/// The content of the log of `path`. All zero if there is no log.
[[nodiscard]] log_state look_at_log(const std::string& path);

}  // namespace leveret::core::sqlite
