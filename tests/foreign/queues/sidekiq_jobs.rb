# Sidekiq. tests/foreign/job_queues.py describes the arguments.

if $PROGRAM_NAME == __FILE__
  ENV["REDIS_URL"] = "redis://127.0.0.1:#{ARGV[1]}/0"
  exec("sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "2") if ARGV[0] == "work"
end

require "sidekiq"

if ENV["JOBS_SENTINELS"]
  password = ENV["JOBS_PASSWORD"]
  sentinels = ENV["JOBS_SENTINELS"].split(",").map do |address|
    host, port = address.split(":")
    { host: host, port: port.to_i, password: password }
  end
  redis = { url: "redis://mymaster", sentinels: sentinels, password: password }
  Sidekiq.configure_server { |config| config.redis = redis }
  Sidekiq.configure_client { |config| config.redis = redis }
end

class Record
  include Sidekiq::Worker

  def perform(number)
    File.write(ENV["JOBS_FILE"], "#{number} #{URI(ENV["REDIS_URL"]).port}\n", mode: "a")
  end
end

if $PROGRAM_NAME == __FILE__
  $stdout.sync = true
  $stdin.each_line do |line|
    Record.perform_async(line.to_i)
    puts "accepted"
  rescue StandardError => error
    puts "failed: #{error.message}"
  end
end
