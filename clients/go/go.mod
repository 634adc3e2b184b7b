// The ".git" tells the go command where the repository ends, so it needs no web server to find the module.
module outrigger.dev/outrigger.git/clients/go

go 1.27
