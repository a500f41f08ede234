# Rails' RedisCacheStore. It hides errors by default, so these tests raise them.

require "active_support"
require "active_support/cache/redis_cache_store"
require "active_support/core_ext/numeric/time"

def store(port, **options)
  raise_error = ->(exception:, **) { abort(exception.message) }
  ActiveSupport::Cache::RedisCacheStore.new(url: "redis://127.0.0.1:#{port}", read_timeout: 30, error_handler: raise_error, **options)
end

def check(found, expected)
  raise "expected #{expected.inspect}, found #{found.inspect}" unless found == expected
end

def test_values(ports)
  cache = store(ports[0])
  cache.write("object", { a: [1, nil] }, expires_in: 1.minute)
  check cache.read("object"), { a: [1, nil] }
  check cache.delete("object"), 1
  check cache.fetch("object") { "computed" }, "computed"
  check cache.fetch("object") { "again" }, "computed"
end

def test_clear(ports)
  one, two = %w[one two].map { |namespace| store(ports[0], namespace: namespace) }
  [one, two].each { |cache| cache.write_multi({ "a" => 1, "b" => 2 }) }
  one.clear
  check one.read_multi("a", "b"), {}
  check two.read_multi("a", "b"), { "a" => 1, "b" => 2 }
end

def test_unless_exist(ports)
  cache = store(ports[0], namespace: "rails") # Other programs add the same key.
  check cache.write("added", "first", unless_exist: true), true
  check cache.write("added", "second", unless_exist: true), false
end

def test_racing_batches(ports)
  keys = Array.new(10) { |number| "racing #{number}" }
  ports.map do |port|
    Thread.new(store(port)) do |cache|
      100.times do |turn|
        turn % 5 == 4 ? cache.delete_multi(keys.dup) : cache.write_multi(keys.to_h { |key| [key, [port, turn]] })
        found = cache.read_multi(*keys)
        check keys.map { |key| found[key] }.uniq.size, 1
      end
    end
  end.each(&:join)
end

def test_racing_counters(ports)
  threads = ports.map do |port|
    Thread.new(store(port, namespace: "rails")) { |cache| Array.new(100) { cache.increment("racing count", 1, expires_in: 1.minute) } }
  end
  check threads.flat_map(&:value).sort, (1..100 * ports.size).to_a
end

send(ARGV[0], ARGV[1..])
