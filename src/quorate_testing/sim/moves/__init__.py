"""The moves workload: clients move values between keys of any bucket, beside readers. Read `clients` first."""
