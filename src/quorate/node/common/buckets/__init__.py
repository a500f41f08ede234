"""Directs requests to the live bucket epoch, and detects writes that missed a bucket's deletion."""
