"""Directs requests to a bucket's current epoch, and detects writes that may have missed its deletion."""
