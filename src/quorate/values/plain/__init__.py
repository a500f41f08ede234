"""Whole values: what a get returns (`results`), and which versions a put must replace (`second_round`)."""
