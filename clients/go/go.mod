module z4

go 1.24
