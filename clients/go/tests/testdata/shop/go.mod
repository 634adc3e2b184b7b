module example.com/shop

go 1.27

require (
	github.com/google/uuid v0.0.0
	outrigger.dev/outrigger.git/clients/go v0.0.0
)

replace github.com/google/uuid => ./uuid

replace outrigger.dev/outrigger.git/clients/go => ../../..
