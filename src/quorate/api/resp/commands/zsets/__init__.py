"""Commands on sorted sets. Read `members` first. `scores` has the parsers and encoders that all of them share."""
