"""The modelled devices, clusters and measurements of bench/cloud."""
