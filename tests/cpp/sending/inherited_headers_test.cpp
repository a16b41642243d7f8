#include "sending/inherited_headers.hpp"

#include <gtest/gtest.h>

#include <string>
#include <thread>

namespace inherited_headers_test {

namespace {

using namespace leveret::core;

TEST(InheritedHeaders, AreAddedToThoseGivenWhileAThreadHasThem) {
  const inherited_headers headers{R"({"trace":"a","baggage":"b"})", R"({"trace":"many"})"};
  EXPECT_EQ(with_inherited_headers(R"({"x":[1]})", false), R"({"x":[1]})");
  const inherited_headers* const before = inherit_headers(&headers);
  EXPECT_EQ(with_inherited_headers("", false), R"({"trace":"a","baggage":"b"})");
  EXPECT_EQ(with_inherited_headers("", true), R"({"trace":"many"})");
  EXPECT_EQ(with_inherited_headers(R"({"x":[1],"trace":"mine"})", false), R"({"x":[1],"trace":"mine","baggage":"b"})");
  std::string elsewhere = "not run";
  std::thread([&] { elsewhere = with_inherited_headers("", false); }).join();
  EXPECT_EQ(elsewhere, "");
  EXPECT_EQ(inherit_headers(before), &headers);
  EXPECT_EQ(with_inherited_headers("", false), "");
}

TEST(InheritedHeaders, ThatAreEmptyAddNothing) {
  const inherited_headers headers{"", ""};
  const inherited_headers* const before = inherit_headers(&headers);
  EXPECT_EQ(with_inherited_headers("", false), "");
  EXPECT_EQ(with_inherited_headers("{}", true), "{}");
  inherit_headers(before);
}

}  // namespace

}  // namespace inherited_headers_test
