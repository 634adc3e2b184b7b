version: 1
common:
  resourcesPath: resources
  idempotencyKeys: true
apps:
  - {appID: stock, appDirPath: ., appPort: 6101, command: ["python3", "services.py"]}
  - {appID: pay, appDirPath: ., appPort: 6102, command: ["python3", "services.py"]}
  - {appID: shop, appDirPath: ., appPort: 6103, command: ["python3", "shop.py"]}
