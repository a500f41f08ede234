module quorate-crowd

go 1.27.0
