module quorate-crowd

go 1.26.0
