#!/bin/sh
# Prints a plain manifest from the chart: `render.sh cluster > cluster.yaml`, `render.sh apps > apps.yaml`.
exec "${HELM:-helm}" template outrigger "$(dirname "$0")/../helm/outrigger" --show-only "templates/$1.yaml" \
    --set apps.orders.image=orders:1.0,apps.orders.port=8080
