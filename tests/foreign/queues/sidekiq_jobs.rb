# Sidekiq. tests/foreign/job_queues.py describes the arguments.

if $PROGRAM_NAME == __FILE__
  ENV["REDIS_URL"] = "redis://127.0.0.1:#{ARGV[1]}/0"
  exec("sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "2") if ARGV[0] == "work"
end

require "sidekiq"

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
